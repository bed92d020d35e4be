package overlay

import (
	"encoding/hex"
	"strings"
)

// IDs are 128 random bits, written as 32 lower-case hexadecimal digits.
type (
	NodeID     string
	NetworkID  string
	EndpointID string
	ServiceID  string
)

const shortIDLen = 12 // digits shown in lists and used in kernel names, as in Docker

func (id NodeID) Short() string     { return shorten(string(id)) }
func (id NetworkID) Short() string  { return shorten(string(id)) }
func (id EndpointID) Short() string { return shorten(string(id)) }
func (id ServiceID) Short() string  { return shorten(string(id)) }

func shorten(id string) string { return id[:min(len(id), shortIDLen)] }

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
