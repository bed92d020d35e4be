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
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
)

// Greeting is a node's answer on its control port.
type Greeting struct {
	Hello overlay.Hello
	Ahead time.Duration // its clock's, of this host's; good to a second
	Run   string        // see [pki.Credentials.Run]; older builds do not say it
}

// answer to a greeting.
type answer struct {
	overlay.Hello
	Run string `json:"run"`
}

// Greet asks a node, manager or not, for its hello. Dates do not count: it is also for clocks that
// are far apart.
func Greet(
	ctx context.Context, cred *pki.Credentials, node overlay.NodeID, at netip.AddrPort,
) (g Greeting, err error) {
	t := newTransport(cred.ForNode, func(overlay.NodeID) (netip.AddrPort, bool) { return at, true })
	defer t.CloseIdleConnections()
	req, err := newRequest(ctx, node, hello.Method, hello.Path, nil)
	if err != nil {
		return g, err
	}
	asked, begun := cred.Now(), time.Now()
	resp, err := t.RoundTrip(req)
	if err != nil {
		return g, fmt.Errorf("ask node %s: %w", node.Short(), err)
	}
	defer resp.Body.Close()
	took := time.Since(begun)
	// The date is cut to seconds, hence the half.
	if said, err := http.ParseTime(resp.Header.Get("Date")); err == nil {
		g.Ahead = said.Add(time.Second / 2).Sub(asked.Add(took / 2))
	}
	httpjson.Bound(resp)
	var a answer
	err = httpjson.Decode(resp, &a)
	g.Hello, g.Run = a.Hello, a.Run
	return g, err
}

// twinTime is how long a host may take that answers as this node.
const twinTime = 500 * time.Millisecond

// Twin finds a host that answers as this node at one of some addresses, and is another one: its
// state was copied from here, or ours from there. It waits for half a second at most.
func Twin(ctx context.Context, cred *pki.Credentials, at ...netip.AddrPort) (twin netip.AddrPort) {
	ctx, cancel := context.WithTimeout(ctx, twinTime)
	defer cancel()
	found := make([]netip.AddrPort, len(at))
	var asked sync.WaitGroup
	for i, a := range at {
		asked.Go(func() {
			g, err := Greet(ctx, cred, cred.Identity().Node, a)
			if err == nil && g.Run != cred.Run() {
				found[i] = a
			}
		})
	}
	asked.Wait()
	return cmp.Or(found...)
}
