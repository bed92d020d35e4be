package rpc

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// Greeting is a node's response to Greet.
type Greeting struct {
	Hello overlay.Hello
	Ahead time.Duration // how far its clock is ahead of ours, to within a second
	Run   string        // see [pki.Credentials.Run]; older builds omit it
}

// helloResponse is the wire form of a Greeting.
type helloResponse struct {
	overlay.Hello
	Run string `json:"run"`
}

// Greet requests the hello of any node. It ignores certificate dates, so it works despite clock
// skew.
func Greet(
	ctx context.Context, cred *pki.Credentials, node overlay.NodeID, at netip.AddrPort,
) (Greeting, error) {
	return Dialer(nil).Greet(ctx, cred, node, at)
}

// Greet is like the function Greet, but connects with d.
func (d Dialer) Greet(
	ctx context.Context, cred *pki.Credentials, node overlay.NodeID, at netip.AddrPort,
) (greeting Greeting, err error) {
	address := func(overlay.NodeID) (netip.AddrPort, bool) { return at, true }
	dialTime := func() time.Duration { // the caller's deadline allows for the round trip
		deadline, _ := ctx.Deadline()
		return max(dialTimeout, time.Until(deadline))
	}
	transport := newTransport(cred.ForNode, address, &d, dialTime)
	defer transport.CloseIdleConnections()
	req, err := newRequest(ctx, node, hello.Method, hello.Path, nil)
	if err != nil {
		return greeting, err
	}

	sent, begun := cred.Now(), time.Now()
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return greeting, fmt.Errorf("failed to contact node %s: %w", node.Short(), err)
	}
	defer resp.Body.Close()
	took := time.Since(begun)

	// The Date header is truncated to seconds, so add half a second.
	if date, err := http.ParseTime(resp.Header.Get("Date")); err == nil {
		greeting.Ahead = date.Add(time.Second / 2).Sub(sent.Add(took / 2))
	}

	httpjson.LimitResponse(resp)
	var reply helloResponse
	err = httpjson.Decode(resp, &reply)
	greeting.Hello, greeting.Run = reply.Hello, reply.Run
	return greeting, err
}

// cloneTimeout limits the search for a cloned node.
const cloneTimeout = 500 * time.Millisecond

// FindClone returns an address at which a different host responds with this node's identity, which
// means that one was cloned from the other. It waits for at most half a second.
func FindClone(ctx context.Context, cred *pki.Credentials, at ...netip.AddrPort) (clone netip.AddrPort) {
	ctx, cancel := context.WithTimeout(ctx, cloneTimeout)
	defer cancel()

	found := make([]netip.AddrPort, len(at))
	var wg sync.WaitGroup
	for i, addr := range at {
		wg.Go(func() {
			greeting, err := Greet(ctx, cred, cred.Identity().Node, addr)
			if err == nil && greeting.Run != cred.Run() {
				found[i] = addr
			}
		})
	}
	wg.Wait()
	return cmp.Or(found...)
}
