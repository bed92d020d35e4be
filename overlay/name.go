package overlay

import (
	"regexp"
	"strings"
)

var namePattern = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]*$`)

const maxName = 63 // maximum length of a DNS label (RFC 1035)

// ValidateName checks the name of a network, workload, node or service. what names the kind of
// object in the error message.
func ValidateName(what, name string) error {
	if len(name) > maxName {
		return Errorf(Invalid, "%s name %q is too long (%d characters); use at most %d", what, name[:20]+"…",
			len(name), maxName)
	}
	return validateNameSyntax(what, name)
}

func validateNameSyntax(what, name string) error {
	switch {
	case name == "":
		return Errorf(Invalid, "missing %s name", what)
	case !namePattern.MatchString(name):
		return Errorf(Invalid,
			"invalid %s name %q; use letters, digits, '_', '.' and '-', and begin with a letter or digit", what, name)
	}
	return nil
}

// OwnPrefix is the prefix of the names of the namespaces, interfaces and tables that heddle creates
// for itself.
const OwnPrefix = "heddle-"

// Find returns the object whose name or ID is ref, or else the only one whose ID starts with ref.
// what names the kind of object in error messages.
func Find[T any](what, ref string, objects []T, key func(T) (id, name string)) (T, error) {
	var matches []T
	for _, object := range objects {
		id, name := key(object)
		if name == ref || id == ref {
			return object, nil
		}
		if ref != "" && strings.HasPrefix(id, ref) {
			matches = append(matches, object)
		}
	}

	var zero T
	switch len(matches) {
	case 0:
		return zero, Errorf(NotFound, "%s %q not found; run `heddle %s ls` to list them", what, ref, what)
	case 1:
		return matches[0], nil
	}
	return zero, Errorf(Invalid, "ambiguous ID prefix %q: it matches %d %ss; use a longer prefix",
		ref, len(matches), what)
}
