package overlay

import "regexp"

// IsHostName reports whether s is a DNS host name whose last label is not a number.
func IsHostName(s string) bool {
	if s == "" || len(s) > maxHostLength {
		return false
	}
	const pattern = `^([A-Za-z0-9][A-Za-z0-9-]*\.)*[A-Za-z][A-Za-z0-9-]*\.?$`
	ok, _ := regexp.MatchString(pattern, s) // the pattern is valid
	return ok
}
