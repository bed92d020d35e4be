package support

import (
	"regexp"
	"sync"
)

// secret is a pattern that matches a kind of secret in any text, and its replacement.
type secret struct {
	pattern     *regexp.Regexp
	replacement string
}

// secrets compiles the patterns on first use, so that other commands do not pay for it at startup.
var secrets = sync.OnceValue(func() []secret {
	return []secret{
		{regexp.MustCompile(`(?i)HDL1-[A-Z2-7]+-[A-Z2-7]+`), "HDL1-(removed)"},
		{regexp.MustCompile(`(?i)HDLKEY-1-[A-Z2-7]+`), "HDLKEY-1-(removed)"},
		{regexp.MustCompile(`AGE-SECRET-KEY-1[0-9A-Z]+`), "AGE-SECRET-KEY-1(removed)"},
		{
			regexp.MustCompile(`(?s)-----BEGIN ([A-Z ]*)PRIVATE KEY-----.*?-----END [A-Z ]*KEY-----`),
			"-----BEGIN ${1}PRIVATE KEY-----(removed)",
		},
		// Settings and JSON fields, such as token = "…" or "password": "…".
		{
			regexp.MustCompile(`(?i)((?:token|password|passphrase|secret|private[-_ ]?key|` +
				`preshared[-_ ]?key|authorization)["']?\s*[:=]\s*)("[^"\n]*"|'[^'\n]*'|[^\s,;}]+)`),
			`${1}"(removed)"`,
		},
	}
})

func redact(text []byte) []byte {
	for _, s := range secrets() {
		text = s.pattern.ReplaceAll(text, []byte(s.replacement))
	}
	return text
}
