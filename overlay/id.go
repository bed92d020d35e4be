package overlay

import (
	"encoding/hex"
	"fmt"
	"net"
	"regexp"
	"strings"
)

// IDs are 128 random bits, written as 32 lower-case hexadecimal digits.
type (
	NodeID     string
	NetworkID  string
	EndpointID string
	ServiceID  string
)

const shortID = 12 // digits shown in lists and used in kernel names, as in Docker

func (id NodeID) Short() string     { return short(string(id)) }
func (id NetworkID) Short() string  { return short(string(id)) }
func (id EndpointID) Short() string { return short(string(id)) }
func (id ServiceID) Short() string  { return short(string(id)) }

func short(id string) string { return id[:min(len(id), shortID)] }

// NewID formats 16 random bytes, supplied by the caller, as an ID.
func NewID[T ~string](random [16]byte) T { return T(hex.EncodeToString(random[:])) }

// ValidID reports whether s is a well-formed ID.
func ValidID(s string) bool {
	if len(s) != 32 || strings.ToLower(s) != s {
		return false
	}
	_, err := hex.DecodeString(s)
	return err == nil
}

// MAC is an Ethernet address. It is comparable and marshals as text.
type MAC [6]byte

// MACFrom turns random bytes into a locally administered unicast address.
func MACFrom(random [6]byte) MAC {
	random[0] = random[0]&^1 | 2
	return MAC(random)
}

func ParseMAC(s string) (MAC, error) {
	hw, err := net.ParseMAC(s)
	if err != nil || len(hw) != 6 {
		return MAC{}, Errorf(Invalid,
			"invalid MAC address %q: use the form 02:42:ac:11:00:02", s)
	}
	return MAC(hw), nil
}

func (m MAC) String() string               { return net.HardwareAddr(m[:]).String() }
func (m MAC) IsZero() bool                 { return m == MAC{} }
func (m MAC) IsUnicast() bool              { return !m.IsZero() && m[0]&1 == 0 }
func (m MAC) MarshalText() ([]byte, error) { return []byte(m.String()), nil }

func (m *MAC) UnmarshalText(b []byte) error {
	v, err := ParseMAC(string(b))
	if err != nil {
		return err
	}
	*m = v
	return nil
}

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
		return Errorf(Invalid, "invalid %s name %q; use letters, digits, '_', '.' and '-', and begin with a letter or digit", what, name)
	}
	return nil
}

// OwnPrefix is the prefix of the names of the namespaces, interfaces and tables that heddle creates
// for itself.
const OwnPrefix = "heddle-"

// Find returns the object whose name or ID is ref, or else the only one whose ID starts with ref.
// what names the kind of object in error messages.
func Find[T any](what, ref string, objects []T, key func(T) (id, name string)) (T, error) {
	var zero T
	var matches []T
	for _, t := range objects {
		id, name := key(t)
		if name == ref || id == ref {
			return t, nil
		}
		if ref != "" && strings.HasPrefix(id, ref) {
			matches = append(matches, t)
		}
	}
	switch len(matches) {
	case 1:
		return matches[0], nil
	case 0:
		return zero, Errorf(NotFound, "%s %q not found; run `heddle %s ls` to list them", what,
			ref, what)
	}
	return zero, Errorf(Invalid, "ambiguous ID prefix %q: it matches %d %ss; use a longer prefix", ref,
		len(matches), what)
}

func fmtRange(lo, hi any) string { return fmt.Sprintf("%v-%v", lo, hi) }
