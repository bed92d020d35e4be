//go:build linux

package harness

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// UnlockKey extracts the unlock key from a command's output.
func UnlockKey(out string) string {
	for _, word := range strings.Fields(out) {
		if strings.HasPrefix(word, "HDLKEY-1-") {
			return word
		}
	}
	return "none"
}

// AwaitNodeDead waits until a host considers a node dead and has suspended it.
func (env Env) AwaitNodeDead(h *lab.Host, node string) {
	env.T.Helper()
	env.WaitFor(30*time.Second, fmt.Sprintf("%s considers %s dead", h.Name(), node), func(ctx context.Context) error {
		out, err := env.Do(ctx, h, "status", "--format", "{{range .Peers}}{{.Name}} {{.State}},{{end}}")
		if err == nil && !strings.Contains(out, node+" dead") {
			err = errors.New(out)
		}
		return err
	})
	env.AwaitSuspended(h, node, true)
}

// AwaitSuspended waits until a host has suspended a node, or, if want is false, has resumed it.
func (env Env) AwaitSuspended(h *lab.Host, node string, want bool) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, fmt.Sprintf("%s suspends %s: %v", h.Name(), node, want), func(ctx context.Context) error {
		var s cluster.Status
		if err := env.JSON(ctx, h, &s, "status", "--format", "json"); err != nil {
			return err
		}
		for _, p := range s.Peers {
			if p.Name == node && (p.Suspended != "") == want {
				return nil
			}
		}
		return fmt.Errorf("%+v", s.Peers)
	})
}

// PeerState returns the gossip state of other, as seen by h.
func (env Env) PeerState(h, other *lab.Host) string {
	env.T.Helper()
	var s cluster.Status
	env.HeddleJSON(h, &s, "status", "--format", "json")
	for _, p := range s.Peers {
		if p.Name == other.Name() {
			return p.State
		}
	}
	return ""
}

// AwaitPeerState waits until h sees other in the given gossip state.
func (env Env) AwaitPeerState(h, other *lab.Host, state string) {
	env.T.Helper()
	env.WaitFor(20*time.Second, h.Name()+" sees "+other.Name()+" as "+state, func(context.Context) error {
		if got := env.PeerState(h, other); got != state {
			return fmt.Errorf("state is %q", got)
		}
		return nil
	})
}

// KeyStatus describes a cluster key, as reported by a manager or by a node's status.
type KeyStatus struct {
	Key       string
	Made      time.Time
	Replacing bool
	Waits     []string
}

// CheckRotationDone returns an error while any key is being rotated.
func (env Env) CheckRotationDone(ctx context.Context, m *lab.Host) error {
	var keys []KeyStatus
	err := cluster.Daemon(m).Get(ctx, "/v1/cluster/keys", &keys)
	if err == nil && slices.ContainsFunc(keys, func(k KeyStatus) bool { return k.Replacing }) {
		err = fmt.Errorf("keys are %+v", keys)
	}
	return err
}

// AwaitRole waits until a node has the given role, and has a manager status only if it is a
// manager.
func (env Env) AwaitRole(h *lab.Host, name, want string) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, name+" as "+want, func(ctx context.Context) error {
		var rows []cluster.Node
		if err := env.JSON(ctx, h, &rows, "node", "inspect", name); err != nil {
			return err
		}
		if len(rows) != 1 || rows[0].Role != want || (want == "manager") != (rows[0].ManagerStatus != "") {
			return fmt.Errorf("%+v", rows)
		}
		return nil
	})
}
