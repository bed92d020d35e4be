package datapath

import "strings"

// TapAttr are the attributes of a tap, by which a virtual machine's program sends and gets frames.
// It is on the host, where such programs look for it, and lasts while none has it open.
type TapAttr struct {
	// Redirect is a veth's far end beside it. What comes in by one of the two goes out by the
	// other, and nothing to the host itself.
	Redirect    string
	SingleQueue bool
	User        uint32 // who may open it, beside root
}

const vmPrefix = "vm:"

// VM stands for a virtual machine where other workloads have their namespace. It can't be opened.
func VM(workload string) NS { return NS{Path: vmPrefix + workload} }

// IsVM says whether it was made by [VM].
func (n NS) IsVM() bool { return strings.HasPrefix(n.Path, vmPrefix) }

// isAnotherTap says whether a tap can't become the wanted one. Whoever has that of one endpoint
// open must not get the frames of the next.
func isAnotherTap(have, want *Link) bool {
	return want.Kind == Tap && (have.Owner != want.Owner || have.Tap.User != want.Tap.User ||
		have.Tap.SingleQueue != want.Tap.SingleQueue)
}
