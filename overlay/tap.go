package overlay

import "math"

// Tap is the device that heddle makes on the host for one network card of a virtual machine.
type Tap struct {
	Name string `json:"name"`
	User uint32 `json:"user,omitempty"` // ID of who may open it, beside root
	// for programs that open one queue; Linux lets none open a tap of the other kind
	SingleQueue bool `json:"singleQueue,omitempty"`
}

// validateTap refuses a bad tap, and what does not go with one.
func (r AttachRequest) validateTap() error {
	switch t := r.Tap; {
	case t == Tap{}:
	case t.Name == "":
		return Errorf(Invalid, "--tap-user and --tap-single-queue describe a tap; add --tap NAME")
	case len(t.Name) > 15 || !ifNameOK(t.Name):
		return Errorf(Invalid, "--tap %q is no interface name; use at most 15 letters, digits, '_', '.' and '-'", t.Name)
	case t.User == math.MaxUint32:
		return Errorf(Invalid, "--tap-user %d is no user", t.User)
	case r.Host || r.Netns != "" || r.PID != 0 || r.Container.ID != "" || r.IfName != "":
		return Errorf(Invalid, "--tap is for a virtual machine; leave out --host, --netns, --pid, --container and --ifname")
	case r.Health.Kind == HealthCmd:
		return Errorf(Invalid, "no command can be run in a virtual machine; use --health in place of --health-cmd")
	}
	return nil
}
