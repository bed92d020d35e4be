package naming

import "strings"

// Domain is the suffix of all fully qualified names.
const Domain = "heddle.internal"

// TrimDomain removes Domain from a lower-case name, and reports whether the name was in it. It
// returns "" for Domain itself.
func TrimDomain(name string) (string, bool) {
	if name == Domain {
		return "", true
	}
	return strings.CutSuffix(name, "."+Domain)
}
