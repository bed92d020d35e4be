// Package plugin has what the plugins share that a container runtime starts for each call:
// cni and netavark. They keep no state: labels of the node's endpoints say whose these are.
package plugin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"net/netip"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// LabelContainer has the ID of an endpoint's container in its runtime.
	LabelContainer = "runtime.container"
	// LabelNetwork has what the runtime calls an endpoint's network, as "cni/app".
	LabelNetwork = "runtime.network"

	// Timeout bounds one call.
	Timeout = 25 * time.Second

	maxInput = 16 << 20 // bytes: 65,535 published ports, each by itself
)

// Node is the daemon of this host.
type Node interface {
	Attach(context.Context, overlay.AttachRequest) (overlay.AttachReply, error)
	Detach(context.Context, overlay.DetachRequest) (overlay.DetachReply, error)
	Endpoints(ctx context.Context, localOnly bool) ([]overlay.Endpoint, error)
	Network(ctx context.Context, ref string) (overlay.NetworkRow, error)
	CreateNetwork(context.Context, overlay.NetworkSpec) (overlay.NetworkRow, error)
}

// Process is what a plugin was started with.
type Process struct {
	Args    []string // without the program's name
	Env     func(string) string
	In      io.Reader
	Out     io.Writer
	Version string // of heddle
	// Node is the daemon at a socket, or at the usual one for "".
	Node func(socket string) Node
}

// Input is all that the runtime sends, up to 16 MiB.
func (p Process) Input() ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(p.In, maxInput+1))
	if len(b) > maxInput {
		return nil, overlay.Errorf(overlay.Invalid, "the request has more than %d MiB; send a shorter one", maxInput>>20)
	}
	return b, err
}

// Attachment is how a runtime names an endpoint.
type Attachment struct {
	Network   string // the value of LabelNetwork
	Container string // of LabelContainer
	IfName    string
}

// AttachmentOf is the attachment that an endpoint is. Its Network is "" where no runtime made it.
func AttachmentOf(e overlay.Endpoint) Attachment {
	return Attachment{e.Labels[LabelNetwork], e.Labels[LabelContainer], e.Interface}
}

// Attach makes the endpoint that r asks for in r.Netns, or answers with the one that there is.
func (a Attachment) Attach(
	ctx context.Context, n Node, r overlay.AttachRequest,
) (reply overlay.AttachReply, err error) {
	if !path.IsAbs(r.Netns) {
		return reply, overlay.Errorf(overlay.Invalid,
			"the container's namespace %.60q is no absolute path", r.Netns)
	}
	r.IfName, r.PortsReserved = a.IfName, true
	r.Labels = map[string]string{LabelNetwork: a.Network, LabelContainer: a.Container}
	if err := r.Validate(); err != nil {
		return reply, err
	}
	own, err := n.Endpoints(ctx, true)
	if err != nil {
		return reply, err
	}
	for _, e := range own {
		other := AttachmentOf(e)
		if other.Container != a.Container || e.State == overlay.EndpointLost {
			continue
		}
		if unique := a.withUniqueName(r); e.Name == unique.Name {
			r = unique
		}
		r.Name = e.Name // the container may have been renamed
		if other != a && len(e.Publish) > 0 {
			r.Publish = nil // runtimes name all ports for each of a container's networks
		}
	}
	// The daemon decides first, because it notices if the holder of the name has just ended.
	reply, err = n.Attach(ctx, r)
	if overlay.KindOf(err) == overlay.Exists && a.isNameTaken(ctx, n, r.Name) {
		return n.Attach(ctx, a.withUniqueName(r))
	}
	return reply, err
}

// isNameTaken reports whether another live workload of the node has the name.
func (a Attachment) isNameTaken(ctx context.Context, n Node, name string) bool {
	own, _ := n.Endpoints(ctx, true) // on failure the caller reports the original conflict
	return slices.ContainsFunc(own, func(e overlay.Endpoint) bool {
		return e.Name == name && e.State != overlay.EndpointLost &&
			AttachmentOf(e).Container != a.Container
	})
}

// withUniqueName returns the request with a name that depends on the container's ID, and with the
// original name as an alias. Runtimes identify containers by ID, so their names can collide.
func (a Attachment) withUniqueName(r overlay.AttachRequest) overlay.AttachRequest {
	sum := sha256.Sum256([]byte(a.Container))
	r.Aliases = Aliases(append(slices.Clone(r.Aliases), r.Name))
	r.Name = overlay.ShortName(r.Name + "-" + hex.EncodeToString(sum[:4]))
	return r
}

// Detach takes the endpoint off. It is no error that there is none.
func (a Attachment) Detach(ctx context.Context, n Node) error {
	return DetachFunc(ctx, n, func(other Attachment) bool { return other == a })
}

// DetachFunc takes off all attachments that are gone, without a grace: their programs have ended.
// It goes on after an error.
func DetachFunc(ctx context.Context, n Node, gone func(Attachment) bool) error {
	own, err := n.Endpoints(ctx, true)
	if overlay.KindOf(err) == overlay.NotMember {
		return nil
	}
	for _, e := range own {
		if a := AttachmentOf(e); a.Network == "" || !gone(a) {
			continue
		}
		_, failed := n.Detach(ctx, overlay.DetachRequest{
			Name: e.Name, Network: string(e.NetworkID), Grace: new(time.Duration),
		})
		if overlay.KindOf(failed) != overlay.NotFound {
			err = errors.Join(err, failed)
		}
	}
	return err
}

// SetAddresses asks for a MAC, unless that is "", and for addresses, at most one of each family.
// A prefix length after them is ignored: it is the subnet's.
func SetAddresses(r *overlay.AttachRequest, mac string, ips []string) error {
	for _, s := range ips {
		if p, err := netip.ParsePrefix(s); err == nil {
			s = p.Addr().String()
		}
		ip, err := overlay.ParseAddr("the container's address", s)
		if err != nil {
			return err
		}
		to := &r.IP6
		if ip.Is4() {
			to = &r.IP
		}
		if to.IsValid() && *to != ip {
			return overlay.Errorf(overlay.Invalid, "a container has one address of each family in a network; ask for either %s or %s", *to, ip)
		}
		*to = ip
	}
	if mac == "" {
		return nil
	}
	return r.MAC.UnmarshalText([]byte(mac))
}

// Aliases are those of a runtime's names that DNS can have, sorted.
func Aliases(names []string) (all []string) {
	for _, name := range names {
		if name = overlay.ShortAlias(name); overlay.ValidateAlias(name) == nil {
			all = append(all, name)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Protocol is a port's as heddle writes it; runtimes may leave TCP out.
func Protocol(s string) string {
	if s == "" {
		return "tcp"
	}
	return strings.ToLower(s)
}
