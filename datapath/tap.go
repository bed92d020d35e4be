package datapath

import "strings"

// TapAttr holds the attributes of a virtual machine's tap device. The tap is persistent, and is in
// the host namespace, where hypervisors expect it.
type TapAttr struct {
	// Redirect is a veth peer in the same namespace. Frames that arrive on either device are
	// redirected to the other, and never reach the host's stack.
	Redirect    string
	SingleQueue bool
	User        uint32 // the UID that may open it, besides root
}

const vmPrefix = "vm:"

// VM returns the placeholder that a virtual machine has instead of a namespace. It cannot be
// opened.
func VM(workload string) NS { return NS{Path: vmPrefix + workload} }

// IsVM reports whether n was returned by [VM].
func (n NS) IsVM() bool { return strings.HasPrefix(n.Path, vmPrefix) }

// mustReplaceTap reports whether a tap has to be recreated. A process that still has one endpoint's
// tap open must not receive the next endpoint's frames.
func mustReplaceTap(have, want *Link) bool {
	return want.Kind == Tap && (have.Owner != want.Owner || have.Tap.User != want.Tap.User ||
		have.Tap.SingleQueue != want.Tap.SingleQueue)
}
