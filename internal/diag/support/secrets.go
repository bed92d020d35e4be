package support

import (
	"regexp"
	"sync"
)

// secret is what is one by how it looks, in whatever text it stands, and what comes in its place.
type secret struct {
	like *regexp.Regexp
	by   string
}

// secrets are made when they are needed: each command of the program would wait for them.
var secrets = sync.OnceValue(func() []secret {
	return []secret{
		{regexp.MustCompile(`HDL1-[A-Z2-7]+-[A-Z2-7]+`), "HDL1-(removed)"},
		{regexp.MustCompile(`HDLKEY-1-[A-Z2-7]+`), "HDLKEY-1-(removed)"},
		{regexp.MustCompile(`AGE-SECRET-KEY-1[0-9A-Z]+`), "AGE-SECRET-KEY-1(removed)"},
		{
			regexp.MustCompile(`(?s)-----BEGIN ([A-Z ]*)PRIVATE KEY-----.*?-----END [A-Z ]*KEY-----`),
			"-----BEGIN ${1}PRIVATE KEY-----(removed)",
		},
		// settings and fields of JSON: token = "…", "password": "…", private-key …
		{
			regexp.MustCompile(`(?i)((?:token|password|passphrase|secret|private[-_ ]?key|` +
				`preshared[-_ ]?key|authorization)["']?\s*[:=]\s*)("[^"\n]*"|'[^'\n]*'|[^\s,;}]+)`),
			`${1}"(removed)"`,
		},
	}
})

func withoutSecrets(text []byte) []byte {
	for _, s := range secrets() {
		text = s.like.ReplaceAll(text, []byte(s.by))
	}
	return text
}
