package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/rollout/hostconn"
	"github.com/heddle-net/heddle/internal/sshdial"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// host is one host of a rollout.
type host struct {
	*rollout
	address  sshdial.Host
	conn     *hostconn.Conn
	heddle   *local.Client
	docker   docker
	services []*service

	status       overlay.Status
	availability overlay.Availability
	composing    sync.Mutex // two Compose processes would both create the project's networks
}

func (h *host) name() string { return cmp.Or(h.status.Name, h.address.SSH, "this host") }

func (h *host) say(format string, args ...any) {
	h.printing.Lock()
	defer h.printing.Unlock()
	h.Progress(h.name() + ": " + fmt.Sprintf(format, args...))
}

func (h *host) wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", h.name(), err)
}

func (s *service) wrap(err error) error {
	if err == nil {
		return nil
	}
	return s.host.wrap(fmt.Errorf("%s: %w", s.Name, err))
}

func newHost(r *rollout, address sshdial.Host, conn *hostconn.Conn) *host {
	h := &host{rollout: r, address: address, conn: conn, heddle: local.NewClientBy(conn.DialHeddle)}
	h.docker.client.Transport = &http.Transport{DialContext: conn.DialDocker}
	for _, s := range r.project.Selected {
		h.services = append(h.services, &service{Service: s, host: h})
	}
	return h
}

// identify checks that heddle and Docker can take part in a rollout.
func (h *host) identify(ctx context.Context) (err error) {
	if h.status, err = h.heddle.Status(ctx); err != nil {
		return err
	}
	noContainer := overlay.WorkloadRef{Name: strings.Repeat("0", 64)}
	if _, err := h.heddle.WorkloadProgress(ctx, noContainer); ignoreNotFound(err) != nil {
		return err
	}
	if _, err := h.docker.do(ctx, http.MethodGet, "/_ping", nil); err != nil || !h.status.Member {
		return err
	}

	view, err := h.heddle.Copy(ctx)
	for _, node := range view.Nodes {
		if node.ID == h.status.Node {
			h.availability = node.Availability
		}
	}
	return err
}

// lock waits until no other rollout of the project uses the host.
func (h *host) lock(ctx context.Context) error {
	announce := sync.OnceFunc(func() { h.say("waiting for another rollout of %s", h.project.Name) })
	for began := time.Now(); time.Since(began) < h.Ready; {
		if locked, err := h.conn.TryLock(h.project.Name); locked || err != nil {
			return err
		}
		announce()
		if err := pause(ctx); err != nil {
			return err
		}
	}
	return fmt.Errorf("another rollout of %s is still running after %s; try again when it has ended", h.project.Name, h.Ready)
}

func (h *host) compose(ctx context.Context, args ...string) error {
	return h.conn.WithDockerHost(func(address string) error {
		cli := h.Compose
		cli.Engine = address
		return cli.Run(ctx, args...)
	})
}

// mayUseHeddle reports false only if none of a container's networks has heddle as its driver.
func (h *host) mayUseHeddle(ctx context.Context, c dockerContainer) bool {
	for name := range c.NetworkSettings.Networks {
		if n, err := h.docker.network(ctx, name); err != nil || n.Driver == "heddle" {
			return true
		}
	}
	return false
}

// deploy updates each service once its dependencies are ready. As in Compose, the others run at the same
// time, because a health check may need a service that depends_on does not name.
func (h *host) deploy(ctx context.Context) error {
	failures := make([]error, len(h.services))
	succeeds := map[string]func() bool{}
	for i, s := range h.services {
		succeeds[s.Name] = sync.OnceValue(func() bool {
			for name := range s.DependsOn {
				if dependency, isSelected := succeeds[name]; isSelected && !dependency() {
					return false
				}
			}
			failures[i] = s.wrap(s.deploy(ctx))
			return failures[i] == nil
		})
	}

	var running sync.WaitGroup
	for _, run := range succeeds {
		running.Go(func() { run() })
	}
	running.Wait()
	return errors.Join(failures...)
}

func (s *service) deploy(ctx context.Context) error {
	if err := s.resolve(ctx, nil); err != nil {
		return err
	}
	u := update{Timeouts: s.host.Timeouts, wanted: s.wanted(), engine: s, heddle: s.host.heddle, say: s.say}
	return u.run(ctx)
}
