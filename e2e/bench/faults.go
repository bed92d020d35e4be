//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// leaderFailover measures the time from killing the Raft leader to the next accepted write.
func (b *bench) leaderFailover(ctx context.Context) error {
	observer := b.c.Host(5)
	api := client(observer)
	s, err := repeat(max(3, b.n/5), func(i int) (float64, error) {
		leader, err := b.c.Leader(ctx, observer)
		if err != nil {
			return 0, err
		}
		if err := leader.KillDaemon(); err != nil {
			return 0, err
		}
		ms, err := timed(func() error {
			return cluster.Eventually(ctx, 30*time.Second, func(ctx context.Context) error {
				return api.createNetwork(ctx, fmt.Sprintf("leader-%d", i))
			})
		})
		if err != nil {
			return 0, err
		}
		if err := leader.StartDaemon(); err != nil {
			return 0, err
		}
		return ms, cluster.Eventually(ctx, 20*time.Second, func(ctx context.Context) error {
			return b.allManagersUp(ctx, observer)
		})
	})
	b.add(result{
		Name: "leader killed → next write accepted", Unit: "ms", Targets: []target{atMost(p99, 3000)},
	}, s)
	return err
}

// allManagersUp returns an error unless three managers are reachable.
func (b *bench) allManagersUp(ctx context.Context, observer *lab.Host) error {
	var rows []cluster.Node
	if err := b.c.JSON(ctx, observer, &rows, "node", "ls", "--format", "json"); err != nil {
		return err
	}
	reachable := 0
	for _, r := range rows {
		if r.ManagerStatus == "Leader" || r.ManagerStatus == "Reachable" {
			reachable++
		}
	}
	if reachable != 3 {
		return fmt.Errorf("%d of 3 managers are reachable", reachable)
	}
	return nil
}

// restart kills and restarts a worker's daemon, as a supervisor would, while one of its workloads
// is pinged over IPv4 and IPv6 every millisecond.
func (b *bench) restart(ctx context.Context) error {
	cleanup, err := b.attachOnAll(ctx, "restart")
	if err != nil {
		return err
	}
	from, on := b.c.Host(4), b.c.Host(5)
	api := client(on)
	name := "restart-" + on.Name()
	e, err := localEndpoint(ctx, api, name)
	if err != nil {
		return err
	}
	var streams []*pingStream
	for _, to := range []string{e.IPv4.Addr().String(), e.IPv6.Addr().String()} {
		s, err := startPingStream(from, "restart-"+from.Name(), to)
		if err != nil {
			return err
		}
		defer s.out.Close()
		streams = append(streams, s)
	}
	s, err := repeat(b.n, func(int) (float64, error) { return killAndRestart(ctx, on, name) })
	if err != nil {
		return err
	}
	var lost []float64
	all := 0
	for _, s := range streams {
		sent, answered, err := s.stop(ctx)
		if err != nil {
			return err
		}
		lost = append(lost, float64(sent-answered))
		all += sent
	}
	b.add(result{
		Name:    fmt.Sprintf("packet loss, daemon killed and restarted %d times", b.n),
		Unit:    "packets per stream",
		Targets: []target{atMost(statMax, 0)},
		Note:    fmt.Sprintf("restarted 100 ms after each kill; one ping per millisecond over each of IPv4 and IPv6, %d requests", all),
	}, lost)
	b.add(result{Name: "daemon start → endpoint listed as ready", Unit: "ms"}, s)
	return cleanup()
}

// killAndRestart kills and restarts a host's daemon, and returns the milliseconds until the named
// endpoint is ready.
func killAndRestart(ctx context.Context, on *lab.Host, name string) (float64, error) {
	// Let the previous start settle.
	if err := sleepUntil(ctx, time.After(200*time.Millisecond)); err != nil {
		return 0, err
	}
	if err := on.KillDaemon(); err != nil {
		return 0, err
	}
	if err := sleepUntil(ctx, time.After(100*time.Millisecond)); err != nil {
		return 0, err
	}
	return timed(func() error {
		if err := on.StartDaemon(); err != nil {
			return err
		}
		return cluster.Eventually(ctx, 10*time.Second, func(ctx context.Context) error {
			e, err := localEndpoint(ctx, client(on), name)
			if err == nil && e.State != "ready" {
				err = fmt.Errorf("%s is %s", name, e.State)
			}
			return err
		})
	})
}

func localEndpoint(ctx context.Context, a *api, name string) (cluster.Endpoint, error) {
	var rows []cluster.Endpoint
	if err := a.Get(ctx, "/v1/endpoints?local=1", &rows); err != nil {
		return cluster.Endpoint{}, err
	}
	for _, r := range rows {
		if r.Name == name {
			return r, nil
		}
	}
	return cluster.Endpoint{}, fmt.Errorf("%s is not listed", name)
}

// pingStream is a continuous ping from a workload.
type pingStream struct {
	p   *lab.Process
	out *os.File
}

func startPingStream(h *lab.Host, workload, to string) (*pingStream, error) {
	out, err := os.CreateTemp("", "heddle-bench")
	if err != nil {
		return nil, err
	}
	os.Remove(out.Name())
	args := append([]string{"ip", "netns", "exec", workload},
		probe.Args("ping", "-c", "0", "-i", "1ms", to)...)
	p, err := h.Start(lab.Command{Args: args, Stdout: out, Stderr: out})
	if err != nil {
		out.Close()
		return nil, err
	}
	return &pingStream{p, out}, nil
}

// stop stops the stream and returns how many requests were sent and answered.
func (s *pingStream) stop(ctx context.Context) (sent, answered int, err error) {
	if err := s.p.Signal(unix.SIGINT); err != nil {
		return 0, 0, err
	}
	err = s.p.Wait(ctx)
	if _, lossy := errors.AsType[*lab.ExitError](err); err != nil && !lossy {
		return 0, 0, err
	}
	output := make([]byte, 1024)
	n, _ := s.out.ReadAt(output, 0)
	if _, err := fmt.Sscanf(
		string(output[:n]), "sent %d, answered %d", &sent, &answered,
	); err != nil {
		return 0, 0, fmt.Errorf("failed to parse ping output %q: %w", output[:n], err)
	}
	return sent, answered, nil
}

// partitionHeal partitions a worker for a minute, changes endpoints on both sides, and measures
// convergence after the partition heals.
func (b *bench) partitionHeal(ctx context.Context) error {
	cleanup, err := b.attachOnAll(ctx, "cut")
	if err != nil {
		return err
	}
	watchers, closeAll, err := b.watchAll(ctx, "cut")
	if err != nil {
		return err
	}
	defer closeAll()
	other, isolated := b.c.Host(4), b.c.Host(5)
	remote, local := client(other), client(isolated)
	s, err := repeat(max(1, b.n/100), func(i int) (float64, error) {
		name := func(what string) string { return fmt.Sprintf("cut-%s-%d", what, i) }
		old, err := remote.attach(ctx, name("old"), "cut")
		if err == nil { // an attach does not wait for a node that is still considered down
			_, err = watchers[isolated].wait(ctx, time.Minute, []string{old.MAC}, nil)
		}
		if err != nil {
			return 0, err
		}
		if err := b.c.Partition([]*lab.Host{isolated}, b.otherHosts(isolated)); err != nil {
			return 0, err
		}
		end := time.After(time.Minute)
		if err := sleepUntil(ctx, time.After(30*time.Second)); err != nil {
			return 0, err
		}
		newRemote, err1 := remote.attach(ctx, name("there"), "cut")
		newLocal, err2 := local.attach(ctx, name("here"), "cut")
		if err := errors.Join(err1, err2, remote.detach(ctx, name("old"))); err != nil {
			return 0, err
		}
		if err := sleepUntil(ctx, end); err != nil {
			return 0, err
		}
		healed := time.Now()
		if err := b.c.Heal(); err != nil {
			return 0, err
		}
		last, err := lastToConverge(ctx, watchers, func(h *lab.Host) (added, removed []string) {
			if h == isolated {
				return []string{newRemote.MAC}, []string{old.MAC}
			}
			return []string{newLocal.MAC}, nil
		})
		return ms(last.Sub(healed)), errors.Join(err, remote.detach(ctx, name("there")),
			local.detach(ctx, name("here")))
	})
	if err != nil {
		return err
	}
	b.add(result{
		Name: "60 s partition of a worker heals → all nodes converge", Unit: "ms",
		Targets: []target{atMost(statMax, 1000)},
		Note:    "one endpoint added on each side and one removed; until the last entry on the last of six hosts",
	}, s)
	return cleanup()
}

// lastToConverge returns the time at which the last host had added and removed all the expected
// entries.
func lastToConverge(
	ctx context.Context, watchers map[*lab.Host]*fdbWatcher,
	expected func(*lab.Host) (added, removed []string),
) (last time.Time, err error) {
	for h, w := range watchers {
		added, removed := expected(h)
		at, err := w.wait(ctx, 10*time.Second, added, removed)
		if err != nil {
			return last, fmt.Errorf("%s did not converge after the partition healed: %w", h.Name(), err)
		}
		if at.After(last) {
			last = at
		}
	}
	return last, nil
}

func sleepUntil(ctx context.Context, end <-chan time.Time) error {
	select {
	case <-end:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// otherHosts returns all hosts except h.
func (b *bench) otherHosts(h *lab.Host) (out []*lab.Host) {
	for _, o := range b.c.Hosts() {
		if o != h {
			out = append(out, o)
		}
	}
	return out
}
