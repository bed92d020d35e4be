package overlay

import "math"

// Tap is the host device that heddle creates for one NIC of a virtual machine.
type Tap struct {
	Name string `json:"name"`
	User uint32 `json:"user,omitempty"` // UID that may open it, in addition to root
	// SingleQueue creates a tap for a hypervisor that opens only one queue. Linux does not allow a
	// multi-queue tap to be opened as a single-queue one, or the reverse.
	SingleQueue bool `json:"singleQueue,omitempty"`
}

// validateTap checks the tap and rejects options that conflict with it.
func (r AttachRequest) validateTap() error {
	tap := r.Tap
	if tap == (Tap{}) {
		return nil
	}

	switch {
	case tap.Name == "":
		return Errorf(Invalid, "--tap-user and --tap-single-queue require a tap device; add --tap NAME")
	case len(tap.Name) > maxLinkName || !validIfName(tap.Name):
		return Errorf(Invalid, "invalid --tap %q: use at most 15 letters, digits, '_', '.' and '-'", tap.Name)
	case tap.User == math.MaxUint32:
		return Errorf(Invalid, "invalid --tap-user %d: not a user ID", tap.User)
	case r.hasNamespaceTarget() || r.Container.ID != "" || r.IfName != "":
		return Errorf(Invalid, "cannot use --tap with --host, --netns, --pid, --container or --ifname")
	case r.Health.Kind == HealthCmd:
		return Errorf(Invalid,
			"cannot run a health check command in a virtual machine; use --health instead of --health-cmd")
	}
	return nil
}
