package overlay

import "strings"

// heddle no longer calls the functions in this file. They remain for programs that use the Go
// client.

// ValidateNewName is ValidateName, but also rejects names that start with OwnPrefix.
//
// Deprecated: The daemon accepts such names. Use [ValidateName].
func ValidateNewName(what, name string) error {
	if strings.HasPrefix(name, OwnPrefix) {
		return Errorf(Invalid, "invalid %s name %q: the prefix %s is reserved; choose another name",
			what, name, OwnPrefix)
	}
	return ValidateName(what, name)
}

// ValidateTargets returns an error if the service declares ports and the target of a published port
// is not one of them. It does not check ranges.
//
// Deprecated: A published port may have any target. Use [ServiceSpec.Validate].
func (s ServiceSpec) ValidateTargets() error {
	if len(s.Ports) == 0 {
		return nil
	}

	for _, p := range s.Publish {
		found := p.Size() > 1
		var declared []string
		for _, port := range s.Ports {
			if port.Proto == p.Proto && (port.Port == p.Target || port.Target == p.Target) {
				found = true
			}
			declared = append(declared, port.String())
		}
		if !found {
			return Errorf(Invalid, "published port %s forwards to port %d, but service %q has only %s",
				p, p.Target, s.Name, strings.Join(declared, ", "))
		}
	}
	return nil
}
