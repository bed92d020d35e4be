package tracing

// GuestStage is the name of the stage that stands for the inside of a virtual machine, which cannot
// be inspected.
const GuestStage = "guest"

// FloatingRole is what a node does for a floating IP. It is empty if the node does nothing.
type FloatingRole string

const (
	FloatingActive FloatingRole = "active"
	FloatingFormer FloatingRole = "former" // it accepts packets, but no longer answers ARP or NDP
)
