package agent

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"path"
	"regexp"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/admission"
)

// target is where a workload is, with what was found there.
type target struct {
	admission.Place
	links   []string        // interfaces in its namespace
	session int             // the process whose end detaches it; 0 is none
	start   uint64          // of that process
	bound   []datapath.Port // that programs of this host listen at, where ports are to be published
	routes  []netip.Prefix  // that the host has, where it is to be attached itself
}

// findTarget finds where the request's workload is, and looks there, outside the loop. A workload
// is in one place: a further network finds it where it is.
func (a *Agent) findTarget(ctx context.Context, r overlay.AttachRequest) (t target, err error) {
	named := r.Host || r.PID != 0 || r.Netns != "" || r.Sandbox != "" || r.Tap.Name != ""
	a.noticeDeadHolders(ctx, r)
	var there *target
	if err := a.do(ctx, func(st *state) { there = st.endpoints.target(r.Name) }); err != nil {
		return t, err
	}
	switch {
	case there == nil && r.Connect:
		return t, overlay.Errorf(overlay.NotFound,
			"%s is not attached on this node; attach it with `heddle attach %s --network %s`",
			r.Name, r.Name, r.Network)
	case there != nil && !named && r.Session == 0:
		t = *there
	case r.Tap.Name != "":
		t.NS = datapath.VM(r.Name)
	case r.Host:
		t.Host = true
	case r.Sandbox != "":
		t.NS.Path, t.Handover = r.Sandbox, true
	case r.PID != 0:
		t.NS.Path = processNS(r.PID)
	case ours(r.Netns):
		return t, overlay.Errorf(overlay.Invalid,
			"--netns %s is heddle's own; name the workload's, or leave it out for a new one",
			r.Netns)
	case r.Netns != "":
		t.NS.Path = r.Netns
	default:
		t.Make = r.Name
		t.NS.Path = datapath.Namespace{Name: r.Name}.NS().Path
		if ours(t.NS.Path) {
			return t, overlay.Errorf(overlay.Invalid, "cannot create namespace %s: heddle reserves that name for its own use; choose another workload name, or pass an existing namespace with --netns", t.NS.Path)
		}
	}
	if err := shareNamespace(ctx, a, &t, r); err != nil {
		return t, err
	}
	if err := a.lookAt(&t, r); err != nil {
		return t, err
	}
	if there != nil && (there.NS != t.NS || there.Host != t.Host) {
		return t, overlay.Errorf(overlay.Exists, "%s is attached already, in %s; detach it first, or take another name", r.Name, there.Place)
	}
	return t, err
}

// lookAt finds out what an attach needs to know of its target.
func (c *common) lookAt(t *target, r overlay.AttachRequest) (err error) {
	if t.NS.IsVM() { // its tap is on the host
		if t.links, err = c.Datapath.LinkNames(datapath.NS{}); err != nil {
			return err
		}
	} else if t.Make == "" && !t.Handover {
		if !t.Host {
			if t.NS.Inode, err = c.Datapath.Inode(t.NS.Path); err != nil {
				return err
			}
			if host, err := c.Datapath.Inode(""); err != nil || host == t.NS.Inode {
				return cmp.Or(err, overlay.Errorf(overlay.Invalid,
					"%s is the host's own network namespace; attach the host itself with `heddle attach %s --network %s --host`, or name a workload that has a namespace of its own", t.NS.Path, r.Name, r.Network))
			}
		}
		if t.links, err = c.Datapath.LinkNames(t.NS); err != nil {
			return err
		}
	}
	if r.Session != 0 {
		t.session = r.Session
		t.start, err = c.Processes.Started(r.Session)
	}
	if err == nil && len(r.Publish) > 0 && !r.PortsReserved {
		t.bound, err = c.Datapath.Bound()
	}
	if err == nil && r.Host {
		t.routes, err = c.Datapath.Routes()
	}
	return err
}

// processNS is the path of the network namespace of a process.
func processNS(pid int) string { return fmt.Sprintf("/proc/%d/ns/net", pid) }

// ours reports whether a path is reserved for the namespace of a network or of the WireGuard
// devices.
func ours(ns string) bool { return ownNamespace.MatchString(path.Clean(ns)) }

var ownNamespace = regexp.MustCompile(
	"^(/var)?" + datapath.Namespace{Name: overlay.OwnPrefix}.NS().Path + "([0-9a-f]{12}|wg)$")
