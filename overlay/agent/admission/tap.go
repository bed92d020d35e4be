package admission

import (
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// hasTap refuses a virtual machine whose tap can't be made.
func hasTap(a Attach) error {
	n, name := a.Network, a.Tap.Name
	switch {
	case !a.Place.NS.IsVM() && name == "":
		return nil
	case name == "":
		return overlay.Errorf(overlay.Invalid, "%s is a virtual machine, which has a tap for each network; add --tap NAME", a.Name)
	case n.Driver != overlay.DriverOverlay && n.Driver != overlay.DriverBridge:
		return overlay.Errorf(overlay.Unsupported, "network %s (driver %s) has no taps; use one of driver overlay or bridge", n.Name, n.Driver)
	case strings.HasPrefix(name, plan.UplinkPrefix) || strings.HasPrefix(name, "heddle"):
		return overlay.Errorf(overlay.Invalid, "--tap %s begins as heddle's own links do; name another", name)
	}
	for _, e := range a.Neighbors {
		if e.Tap == name {
			return overlay.Errorf(overlay.Exists, "%s has tap %s in network %s; name another with --tap", e.Workload, name, e.Network.Name)
		}
	}
	if slices.Contains(a.Links, name) {
		return overlay.Errorf(overlay.Exists, "link %s of this host is another program's; heddle makes the tap itself: delete that link, or name another with --tap", name)
	}
	return nil
}
