//go:build linux

package daemon

import (
	"context"
	"net/http"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// mayRestrict reports whether a change can take access away, so that its caller must wait for the
// nodes. Policies are left to confirmPolicy.
func mayRestrict(s overlay.Step) bool {
	switch {
	case s.UpdateService != nil:
		u := s.UpdateService
		removes := len(u.DropPorts)+len(u.DropPublish)+len(u.DropNetworks)+len(u.DropAliases) > 0
		limits := len(u.Policy.AllowFrom)+len(u.IngressNodes)+len(u.Ports) > 0 // a service without ports forwards all
		replacesBackends := u.Selector != nil || len(u.External) > 0
		return removes || limits || replacesBackends
	case s.UpdateNetwork != nil:
		multicast := s.UpdateNetwork.Multicast.Enable
		return !s.UpdateNetwork.Disallow.IsZero() || (multicast != nil && !*multicast)
	case s.UpdateNode != nil:
		return len(s.UpdateNode.Labels)+len(s.UpdateNode.DropLabels) > 0 // policies admit nodes by label
	}
	return s.RemoveService || s.RemoveAddress || s.RemoveEgressIP
}

// recording returns a router that stores the managers' latest answer. It is for one goroutine.
func (r router) recording() (router, *rpc.Answer) {
	answer, send := new(rpc.Answer), r.Send
	r.Send = func(ctx context.Context, method, target string, body []byte) (*http.Response, error) {
		resp, err := send(ctx, method, target, body)
		if err == nil {
			*answer = rpc.AnswerOf(resp)
		}
		return resp, err
	}
	return r, answer
}

// restrict makes a change, and waits for the participants of a network, or for all nodes if it is empty.
func (r router) restrict(ctx context.Context, network overlay.NetworkID, change func(calls.Client) error) error {
	r, answer := r.recording()
	if err := change(r.Client); err != nil {
		return err
	}
	httpjson.Warn(ctx, r.d.confirmChange(ctx, *answer, network))
	return nil
}

// UpdateService updates a service, and waits for the nodes if that may restrict access.
func (r router) UpdateService(ctx context.Context, ref string, u overlay.ServiceUpdate) (overlay.ServiceRow, error) {
	r, answer := r.recording()
	row, err := r.Client.UpdateService(ctx, ref, u)
	if err == nil {
		r.d.router().noteServicePorts(ctx, string(row.NetworkID), u.Publish)
	}
	if err != nil || !mayRestrict(overlay.Step{UpdateService: &u}) {
		return row, err
	}

	network := row.NetworkID
	if u.Moves() || len(u.DropPublish)+len(u.IngressNodes) > 0 { // the nodes that only forwarded a port have left the network
		network = ""
	}
	row.Warnings = append(row.Warnings, r.d.confirmChange(ctx, *answer, network)...)
	return row, nil
}

// RemoveService removes a service, and waits for the nodes.
func (r router) RemoveService(ctx context.Context, ref string) error {
	return r.restrict(ctx, r.confinedTo(ctx, ref), func(c calls.Client) error { return c.RemoveService(ctx, ref) })
}

// RemoveNode removes a node, and waits for the others to shut it out.
func (r router) RemoveNode(ctx context.Context, ref string, force bool) error {
	return r.restrict(ctx, "", func(c calls.Client) error { return c.RemoveNode(ctx, ref, force) })
}

// RemoveAddress removes a floating IP, and waits for the nodes.
func (r router) RemoveAddress(ctx context.Context, address string) error {
	return r.restrict(ctx, "", func(c calls.Client) error { return c.RemoveAddress(ctx, address) })
}

// RemoveEgressIP removes an egress IP, and waits for the nodes.
func (r router) RemoveEgressIP(ctx context.Context, name string) error {
	return r.restrict(ctx, "", func(c calls.Client) error { return c.RemoveEgressIP(ctx, name) })
}

// confinedTo returns the network whose participants alone know a service. It returns "" if the service
// publishes a port, or if the managers do not answer soon.
func (r router) confinedTo(ctx context.Context, service string) overlay.NetworkID {
	const timeout = 400 * time.Millisecond // without a quorum, it adds to that of the removal
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	row, err := r.Client.Service(ctx, service)
	if err != nil || len(row.Publish) > 0 {
		return ""
	}
	return row.NetworkID
}
