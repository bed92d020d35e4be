// Package plugin contains the code shared by the cni and netavark plugins, which a container
// runtime executes once per request. They are stateless: labels on the node's endpoints identify
// the container and network that each belongs to.
//
// The plugins are in the subpackages cni, netavark and docker. Package engines owns the containers in the daemon.
package plugin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
)

const (
	// LabelContainer is the endpoint label that holds the runtime's container ID.
	LabelContainer = "runtime.container"
	// LabelNetwork is the endpoint label that holds the runtime's name for the network, such as
	// "cni/app".
	LabelNetwork = "runtime.network"
	// NetavarkPrefix starts the LabelNetwork of the endpoints of Podman's netavark plugin.
	NetavarkPrefix = "netavark/"
	// LabelOwnDNS marks a container that was started with --dns. Only Podman's API has the servers.
	LabelOwnDNS = "runtime.own-dns"

	// Timeout limits the duration of one invocation.
	Timeout = 25 * time.Second

	maxInput = 16 << 20 // bytes; enough for 65,535 individually published ports
)

// Node is a client of the local daemon.
type Node interface {
	Attach(context.Context, overlay.AttachRequest) (overlay.AttachReply, error)
	Detach(context.Context, overlay.DetachRequest) (overlay.DetachReply, error)
	Endpoints(ctx context.Context, localOnly bool) ([]overlay.Endpoint, error)
	Network(ctx context.Context, ref string) (overlay.NetworkRow, error)
	CreateNetwork(context.Context, overlay.NetworkSpec) (overlay.NetworkRow, error)
	UpdateNetwork(ctx context.Context, ref string, u overlay.NetworkUpdate) (overlay.NetworkRow, error)
	RemoveNetwork(ctx context.Context, ref string) error
}

// Process holds the arguments, environment and standard streams of a plugin invocation.
type Process struct {
	Args    []string // without the binary's name
	Env     func(string) string
	In      io.Reader
	Out     io.Writer
	Err     io.Writer // Podman shows it to the user
	Root    fs.FS     // the host's files
	Version string    // heddle's version
	// Node returns a client of the daemon at socket, or at the default socket if it is empty.
	Node func(socket string) Node
}

// Warn prints a warning for the runtime's user.
func (p Process) Warn(text string) { fmt.Fprintln(p.Err, "heddle: warning:", text) }

// Input reads the runtime's request, which may be up to 16 MiB long.
func (p Process) Input() ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(p.In, maxInput+1))
	if len(b) > maxInput {
		return nil, overlay.Errorf(overlay.Invalid, "request too large: more than %d MiB", maxInput>>20)
	}
	return b, err
}

// Attachment identifies an endpoint in the runtime's terms.
type Attachment struct {
	Network   string // the value of LabelNetwork
	Container string // the value of LabelContainer
	IfName    string
}

// IsNetavark reports whether an endpoint's labels are those of the netavark plugin.
func IsNetavark(labels map[string]string) bool {
	return strings.HasPrefix(labels[LabelNetwork], NetavarkPrefix)
}

// AttachmentOf returns an endpoint's attachment. Its Network is empty if no runtime created the
// endpoint.
func AttachmentOf(e overlay.Endpoint) Attachment {
	return Attachment{
		Network:   e.Labels[LabelNetwork],
		Container: e.Labels[LabelContainer],
		IfName:    e.Interface,
	}
}

// Attach creates the requested endpoint in r.Netns, or returns the existing one.
func (a Attachment) Attach(
	ctx context.Context, n Node, r overlay.AttachRequest,
) (reply overlay.AttachReply, err error) {
	if !path.IsAbs(r.Netns) {
		return reply, overlay.Errorf(overlay.Invalid,
			"invalid container namespace %.60q: not an absolute path", r.Netns)
	}
	r.IfName = a.IfName
	r.PortsReserved = true
	labels := map[string]string{LabelNetwork: a.Network, LabelContainer: a.Container}
	maps.Copy(labels, r.Labels)
	r.Labels = labels
	if err := r.Validate(); err != nil {
		return reply, err
	}

	local, err := n.Endpoints(ctx, true)
	if err != nil {
		return reply, err
	}
	r = a.matchExisting(r, local)

	// Try the requested name first, because the daemon notices if its previous owner has just
	// exited.
	reply, err = n.Attach(ctx, r)
	if overlay.KindOf(err) == overlay.Exists && a.isNameTaken(ctx, n, r.Name) {
		return n.Attach(ctx, a.withUniqueName(r))
	}
	return reply, err
}

// matchExisting makes a request consistent with the endpoints that the container already has.
func (a Attachment) matchExisting(r overlay.AttachRequest, local []overlay.Endpoint) overlay.AttachRequest {
	for _, e := range local {
		other := AttachmentOf(e)
		if other.Container != a.Container || e.State == overlay.EndpointLost {
			continue
		}

		if unique := a.withUniqueName(r); e.Name == unique.Name {
			r = unique
		}
		r.Name = e.Name // the container may have been renamed
		if other != a && len(e.Publish) > 0 {
			r.Publish = nil // runtimes pass all ports with each of a container's networks
		}
	}
	return r
}

// isNameTaken reports whether another live workload of the node has the name.
func (a Attachment) isNameTaken(ctx context.Context, n Node, name string) bool {
	local, _ := n.Endpoints(ctx, true) // on failure the caller reports the original conflict
	return slices.ContainsFunc(local, func(e overlay.Endpoint) bool {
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

// Detach removes the endpoint. It succeeds if the endpoint does not exist.
func (a Attachment) Detach(ctx context.Context, n Node) error {
	return DetachFunc(ctx, n, func(other Attachment) bool { return other == a })
}

// DetachFunc removes every attachment for which match returns true, and continues after errors.
// There is no grace period, because the containers have already exited.
func DetachFunc(ctx context.Context, n Node, match func(Attachment) bool) error {
	local, err := n.Endpoints(ctx, true)
	if overlay.KindOf(err) == overlay.NotMember {
		return nil
	}

	for _, e := range local {
		if a := AttachmentOf(e); a.Network == "" || !match(a) {
			continue
		}
		_, detachErr := n.Detach(ctx, overlay.DetachRequest{
			Name:    e.Name,
			Network: string(e.NetworkID),
			Grace:   new(time.Duration),
		})
		if overlay.KindOf(detachErr) != overlay.NotFound {
			err = errors.Join(err, detachErr)
		}
	}
	return err
}

// SetAddresses sets the requested MAC address, if any, and at most one IP address of each family.
// Prefix lengths are ignored, because the subnet determines them.
func SetAddresses(r *overlay.AttachRequest, mac string, ips []string) error {
	for _, s := range ips {
		if p, err := netip.ParsePrefix(s); err == nil {
			s = p.Addr().String()
		}
		ip, err := overlay.ParseAddr("container address", s)
		if err != nil {
			return err
		}

		field := &r.IP6
		if ip.Is4() {
			field = &r.IP
		}
		if field.IsValid() && *field != ip {
			return overlay.Errorf(overlay.Invalid,
				"a container can have only one address per family in a network; use either %s or %s", *field, ip)
		}
		*field = ip
	}

	if mac == "" {
		return nil
	}
	return r.MAC.UnmarshalText([]byte(mac))
}

// Aliases returns the names that are valid in DNS after shortening, sorted and without duplicates.
func Aliases(names []string) (all []string) {
	for _, name := range names {
		if name = overlay.ShortAlias(name); overlay.ValidateAlias(name) == nil {
			all = append(all, name)
		}
	}
	slices.Sort(all)
	return naming.WithWildcards(slices.Compact(all), names)
}

// Protocol returns a port's protocol in lower case. Runtimes may omit it for TCP.
func Protocol(s string) string {
	if s == "" {
		return "tcp"
	}
	return strings.ToLower(s)
}
