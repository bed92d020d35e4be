package datapath

import (
	"errors"
	"fmt"
)

// Fault classifies an Error by its cause, so that callers can map it to an API error.
type Fault string

const (
	Foreign     Fault = "foreign"      // an object that heddle does not own has the desired name
	NoNamespace Fault = "no-namespace" // the namespace does not exist
	NoParent    Fault = "no-parent"    // the parent interface is missing or down
	Replaced    Fault = "replaced"     // the path now refers to another namespace
	Taken       Fault = "taken"        // another device has the VNI, or another process the UDP port
	Claimed     Fault = "claimed"      // a machine on the segment has the address
	Unsupported Fault = "unsupported"  // the kernel lacks the feature
	Denied      Fault = "denied"       // insufficient privileges
	// Blocked means that a policy could not be installed, so its network's traffic is dropped instead.
	Blocked Fault = "blocked"
)

// Error is a failure with a known cause. Its message is one line that names the problem and the
// remedy. Retrying does not help until the remedy has been applied.
type Error struct {
	Fault Fault
	Msg   string
	Err   error // the underlying error, for errors.Is; may be nil
}

func (e *Error) Error() string { return e.Msg }
func (e *Error) Unwrap() error { return e.Err }

// Errorf returns a formatted Error. A %w verb wraps the cause.
func Errorf(f Fault, format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	return &Error{Fault: f, Msg: err.Error(), Err: errors.Unwrap(err)}
}

// FaultOf returns the fault of the first Error in err's chain, or "".
func FaultOf(err error) Fault {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Fault
	}
	return ""
}
