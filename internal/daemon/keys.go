//go:build linux

package daemon

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
)

// takeKeys has this node go by the newest keys.
func (m *member) takeKeys(ctx context.Context) error {
	if err := m.takeGossipKeys(); err != nil || !m.hasOldCA() {
		return err
	}
	if err := m.newCertificate(ctx); err != nil {
		return err
	}
	return failpoint.At("rotate/certificate")
}

// takeGossipKeys has gossip go on by the newest keys. Who was removed gets none, and keeps what it
// had.
func (m *member) takeGossipKeys() error {
	m.keying.Lock()
	defer m.keying.Unlock()
	if keys := m.facts().GossipKeys; len(keys) > 0 {
		return m.gossip.Load().SetKeys(keys)
	}
	return nil
}

// hasOldCA says whether this node's certificate is by a CA that was replaced.
func (m *member) hasOldCA() bool {
	f := m.facts()
	return len(f.CA) > 0 && !bytes.Equal(f.CA, m.cred.Identity().CA)
}

// overdueAfter is how long keys may take to be replaced until somebody should look at it.
const overdueAfter = time.Hour

// overdue has a line for each of the cluster's keys that should have been replaced by itself.
func (m *member) overdue(keys []overlay.KeyRow) (out []string) {
	for _, k := range keys {
		late := time.Since(k.Due)
		if k.Due.IsZero() || late < overdueAfter {
			continue
		}
		why := "`heddle key rotate` on a manager says what it waits for"
		if k.Key == overlay.KeyCA {
			why = "`heddle ca rotate` on a manager says what it waits for"
		}
		out = append(out, fmt.Sprintf("the cluster's %s should have been replaced on %s; %s", k.Key,
			k.Due.Format(time.DateOnly), why))
	}
	return out
}

const (
	renewEvery = 10 * time.Second // is looked at the certificate
	clocksTime = time.Hour        // for somebody to set a clock that is off
)

// renew gets a new certificate when half of the old one's life is over, or none of it has begun, or
// its CA was replaced.
func (m *member) renew(ctx context.Context) error {
	for {
		pause := renewEvery
		if m.cred.NeedsRenewal() || m.hasOldCA() {
			err := m.newCertificate(ctx)
			switch {
			case err != nil:
				m.log.Warn("renew this node's certificate; trying again", "err", err)
			case m.cred.NeedsRenewal():
				pause = clocksTime
				m.log.Warn("this node's new certificate is not valid today by its clock: that and the leader's are far apart; `heddle doctor` says which one is off")
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
	}
}

// newCertificate asks for a certificate with the node's present role.
func (m *member) newCertificate(ctx context.Context) error {
	m.certifying.Lock()
	defer m.certifying.Unlock()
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
	m.client.Close() // its connections have the old certificate
	m.others.Close()
	return nil
}
