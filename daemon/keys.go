//go:build linux

package daemon

import (
	"bytes"
	"context"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// applyKeys switches this node to the newest gossip keys, and renews its certificate if the CA was
// rotated.
func (m *member) applyKeys(ctx context.Context) error {
	if err := m.applyGossipKeys(); err != nil {
		return err
	}
	if !m.hasOldCA() {
		return nil
	}

	if err := m.newCertificate(ctx); err != nil {
		return err
	}
	return failpoint.At("rotate/certificate")
}

// applyGossipKeys installs the newest gossip keys. A removed node receives none and keeps its old
// ones.
func (m *member) applyGossipKeys() error {
	m.gossipKeyMu.Lock()
	defer m.gossipKeyMu.Unlock()
	if keys := m.state().GossipKeys; len(keys) > 0 {
		return m.gossip.Load().SetKeys(keys)
	}
	return nil
}

// hasOldCA reports whether this node's certificate was issued by a CA that has been rotated.
func (m *member) hasOldCA() bool {
	state := m.state()
	return len(state.CA) > 0 && !bytes.Equal(state.CA, m.cred.Identity().CA)
}

// overdueAfter is how late a key rotation can be before it is reported as a problem.
const overdueAfter = time.Hour

// overdueKeys returns a problem for each key whose automatic rotation is overdue.
func (m *member) overdueKeys() (all []problem.Problem) {
	state := m.state()
	if state.Made == (overlay.KeyTimes{}) {
		return nil
	}
	for _, k := range state.Params.Keys(state.Made) {
		late := time.Since(k.Due)
		if k.Due.IsZero() || late < overdueAfter {
			continue
		}

		hint := "run `heddle key rotate` on a manager to see what is blocking it"
		if k.Key == overlay.KeyCA {
			hint = "run `heddle ca rotate` on a manager to see what is blocking it"
		}
		all = append(all, problem.New(problem.KeyOverdue, thisNode,
			"rotation of the cluster's %s was due on %s", k.Key, k.Due.Format(time.DateOnly)).Fix("%s", hint))
	}
	return all
}

const (
	renewCheckInterval = 10 * time.Second // how often the certificate is checked
	clockSkewBackoff   = 5 * time.Minute  // between renewals that a wrong clock makes useless
)

// renewLoop renews the certificate when half of its lifetime has passed, when it is not yet valid,
// or when the CA was rotated.
func (m *member) renewLoop(ctx context.Context) error {
	var skewedUntil time.Time
	for {
		isPaused := time.Now().Before(skewedUntil)
		var err error
		if m.cred.NeedsRenewal() && !isPaused || m.hasOldCA() {
			err = m.newCertificate(ctx)
		}

		switch {
		case err != nil:
			lasting.Warn(m.log, renewCheckInterval, "failed to renew the node certificate; retrying", "err", err)
		case m.cred.NeedsRenewal():
			lasting.WarnIf(skewedUntil.IsZero(), m.log, renewCheckInterval,
				"renewed certificate is not currently valid because this node's clock differs from the leader's; run `heddle doctor` to find out which is wrong")
			if !isPaused {
				skewedUntil = time.Now().Add(clockSkewBackoff)
			}
		default:
			skewedUntil = time.Time{}
		}

		select {
		case <-ctx.Done():
			return nil
		case <-time.After(renewCheckInterval):
		}
	}
}

// newCertificate requests, saves and installs a certificate for the node's current role.
func (m *member) newCertificate(ctx context.Context) error {
	m.certMu.Lock()
	defer m.certMu.Unlock()

	id, err := m.client.Renew(ctx, m.cred.Identity())
	if err != nil {
		return err
	}
	if err := m.core.saveIdentity(id); err != nil {
		return err
	}
	if err := m.cred.Set(id); err != nil {
		return err
	}

	m.client.Close() // open connections use the old certificate
	m.peers.Close()
	return nil
}

// clockLead asks a node that is up how far its clock is ahead of this one's.
func (m *member) clockLead(ctx context.Context, id overlay.NodeID) (lead time.Duration, known bool) {
	g := m.gossip.Load()
	record, ok := g.Record(id)
	if !ok || !g.IsMember(id) {
		return 0, false
	}

	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	greeting, err := rpc.Dialer(m.paths.Dial).Greet(ctx, m.cred, id, record.Control)
	return greeting.Ahead, err == nil
}
