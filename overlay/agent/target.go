package agent

import (
	"context"
	"fmt"
	"net/netip"
	"path"
	"regexp"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/admission"
	"github.com/heddle-net/heddle/overlay/plan"
)

// target is the location of a workload and what was found there.
type target struct {
	admission.Location
	links        []string        // interfaces in its namespace
	sessionPID   int             // the process whose exit detaches it, or 0
	sessionStart uint64          // start time of that process
	listening    []datapath.Port // the host's listening ports, if ports are to be published
	routes       []netip.Prefix  // the host's routes, if the host itself is to be attached
}

// findTarget locates and inspects the request's workload, outside the loop. A workload has one
// location, so an attach to an additional network reuses it.
func (a *Agent) findTarget(ctx context.Context, r overlay.AttachRequest) (t target, err error) {
	a.detectDeadEndpoints(ctx, r)
	var current *target
	if err := a.do(ctx, func(st *state) { current = st.endpoints.targetOf(r.Name) }); err != nil {
		return t, err
	}

	switch {
	case r.IsDevice(): // checkDevice rejects a name that is in use
		t.NS = plan.DeviceNS(r.Name)
		return t, nil
	case current != nil && current.NS == plan.DeviceNS(r.Name):
		return t, overlay.Errorf(overlay.Exists,
			"%s is a device; use another name, or remove it with `heddle device rm %s`", r.Name, r.Name)
	case current == nil && r.Connect:
		return t, overlay.Errorf(overlay.NotFound,
			"%s is not attached on this node; attach it with `heddle attach %s --network %s`",
			r.Name, r.Name, r.Network)
	}

	namesLocation := r.Host || r.PID != 0 || r.Netns != "" || r.Sandbox != "" || r.Tap.Name != ""
	if current != nil && !namesLocation && r.Session == 0 {
		t = *current
	} else if t, err = requestedTarget(r); err != nil {
		return t, err
	}
	if err := a.shareNamespace(ctx, &t, r); err != nil {
		return t, err
	}
	if err := a.inspectTarget(&t, r); err != nil {
		return t, err
	}

	if current != nil && (current.NS != t.NS || current.Host != t.Host) {
		return t, overlay.Errorf(overlay.Exists,
			"%s is already attached in %s; detach it first or use another name",
			r.Name, current.Location)
	}
	return t, nil
}

// requestedTarget returns the location that a request specifies. The default is a new namespace that
// has the workload's name.
func requestedTarget(r overlay.AttachRequest) (t target, err error) {
	switch {
	case r.Tap.Name != "":
		t.NS = datapath.VM(r.Name)
	case r.Host:
		t.Host = true
	case r.Sandbox != "":
		t.NS.Path = r.Sandbox
		t.Handover = true
	case r.PID != 0:
		t.NS.Path = processNS(r.PID)
	case isReservedNS(r.Netns):
		return t, overlay.Errorf(overlay.Invalid,
			"invalid --netns %s: heddle reserves that namespace for its own use; specify the workload's namespace, or omit --netns to create one",
			r.Netns)
	case r.Netns != "":
		t.NS.Path = r.Netns
	default:
		t.ManagedNS = r.Name
		t.NS.Path = datapath.Namespace{Name: r.Name}.NS().Path
		if isReservedNS(t.NS.Path) {
			return t, overlay.Errorf(overlay.Invalid,
				"cannot create namespace %s: heddle reserves that name for its own use; choose another workload name, or pass an existing namespace with --netns",
				t.NS.Path)
		}
	}
	return t, nil
}

// inspectTarget fills in the details of t that an attach needs.
func (c *common) inspectTarget(t *target, r overlay.AttachRequest) (err error) {
	switch {
	case t.NS.IsVM(): // its tap is on the host
		t.links, err = c.Datapath.LinkNames(datapath.NS{})
	case t.ManagedNS == "" && !t.Handover:
		err = c.inspectNamespace(t, r)
	}
	if err != nil {
		return err
	}

	if r.Session != 0 {
		t.sessionPID = r.Session
		if t.sessionStart, err = c.Processes.Started(r.Session); err != nil {
			return err
		}
	}
	if len(r.Publish) > 0 && !r.PortsReserved {
		if t.listening, err = c.Datapath.ListeningPorts(); err != nil {
			return err
		}
	}
	if r.Host {
		t.routes, err = c.Datapath.Routes()
	}
	return err
}

// inspectNamespace fills in the inode and the interfaces of a namespace that must exist already.
func (c *common) inspectNamespace(t *target, r overlay.AttachRequest) (err error) {
	if !t.Host {
		if t.NS.Inode, err = c.Datapath.Inode(t.NS.Path); err != nil {
			return err
		}
		hostInode, err := c.Datapath.Inode("")
		if err != nil {
			return err
		}
		if t.NS.Inode == hostInode {
			return overlay.Errorf(overlay.Invalid,
				"%s is the host's network namespace; attach the host with `heddle attach %s --network %s --host`, or specify a workload that has its own namespace",
				t.NS.Path, r.Name, r.Network)
		}
	}

	t.links, err = c.Datapath.LinkNames(t.NS)
	return err
}

// processNS returns the path of a process's network namespace.
func processNS(pid int) string { return fmt.Sprintf("/proc/%d/ns/net", pid) }

// isReservedNS reports whether a path is reserved for the namespace of a network, of
// WireGuard interfaces or of a device.
func isReservedNS(ns string) bool { return reservedNS.MatchString(path.Clean(ns)) }

var reservedNS = regexp.MustCompile(
	"^(/var)?" + datapath.Namespace{Name: overlay.OwnPrefix}.NS().Path + "([0-9a-f]{12}|wg|dev|dev-[0-9a-f]{12})$")
