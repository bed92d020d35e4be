package admission

import (
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// checkTap rejects a virtual machine whose tap cannot be created.
func checkTap(a Attach) error {
	n := a.Network
	name := a.Tap.Name
	if !a.Location.NS.IsVM() && name == "" {
		return nil
	}

	switch {
	case name == "":
		return overlay.Errorf(overlay.Invalid,
			"%s is a virtual machine and needs a tap for each network; add --tap NAME",
			a.Name)
	case !hasBridge(n):
		return overlay.Errorf(overlay.Unsupported,
			"network %s (driver %s) does not support taps; use an overlay or bridge network",
			n.Name, n.Driver)
	case strings.HasPrefix(name, plan.UplinkPrefix) || strings.HasPrefix(name, "heddle"):
		return overlay.Errorf(overlay.Invalid,
			"invalid --tap %s: the prefix is reserved for heddle's interfaces; choose another name",
			name)
	}

	for _, e := range a.Neighbors {
		if e.Tap == name {
			return overlay.Errorf(overlay.Exists,
				"%s already uses tap %s in network %s; choose another name with --tap",
				e.Workload, name, e.Network.Name)
		}
	}
	if slices.Contains(a.Links, name) {
		return overlay.Errorf(overlay.Exists,
			"interface %s already exists on this host, and heddle must create the tap itself; delete the interface or choose another name with --tap",
			name)
	}
	return nil
}
