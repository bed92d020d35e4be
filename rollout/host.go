package rollout

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/hostconn"
	"github.com/heddle-net/heddle/rollout/stack"
)

// host is one host of a rollout.
type host struct {
	*rollout
	address  sshdial.Host
	conn     *hostconn.Conn
	heddle   *local.Client
	docker   docker
	drains   *drains
	services []*service

	status       overlay.Status
	availability overlay.Availability
	labels       map[string]string // of its node
	isLocked     bool
	stopRenewing func()

	found          []listedContainer           // the project's containers before the rollout
	fetched        map[string]string           // "pull" or "build", by the image's name
	contents       map[string]hostconn.Content // see contentOf
	formerNetworks []string                    // see findFormerNetworks
	formerNames    []string                    // of those
	networks       map[string]stack.Existing   // Docker's, by name; see derive
	lacksNetwork   bool
	composing      sync.Mutex // two Compose processes would both create that network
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
	h := &host{rollout: r, address: address, conn: conn, heddle: local.NewClientBy(conn.DialHeddle), fetched: map[string]string{}}
	h.contents = map[string]hostconn.Content{}
	h.outlastRestarts()
	for _, s := range r.project.Selected {
		if slices.Contains(r.placements[s.Name].targeted, address) {
			h.services = append(h.services, newService(s, h))
		}
	}

	ctx, cancel := context.WithCancel(context.Background()) // an undo needs the leases too
	h.drains, h.stopRenewing = &drains{heddle: h.heddle, leased: map[string]bool{}}, cancel
	go h.drains.renew(ctx)
	return h
}

func (h *host) close() {
	if h.isLocked {
		ctx, cancel := context.WithTimeout(context.Background(), surveyTimeout)
		defer cancel()
		if err := h.removeUnusedFiles(ctx); err != nil && !h.conn.IsClosed() {
			h.say("warning: failed to remove the unused configs and secrets, which the next rollout tries again: %v", err)
		}
		h.releaseImages(ctx)
	}
	h.stopRenewing()
	h.conn.Close()
}

// service returns nil unless the rollout updates the service on this host.
func (h *host) service(name string) *service {
	if i := slices.IndexFunc(h.services, func(s *service) bool { return s.Name == name }); i >= 0 {
		return h.services[i]
	}
	return nil
}

func (h *host) findContainers(ctx context.Context) (err error) {
	h.found, err = h.docker.list(ctx, composelabel.Project+"="+h.project.Name, composelabel.OneOff+"=False", composelabel.ConfigHash)
	return err
}

// findFormerNetworks notes the IDs of the networks that the file has renamed. If Compose 5 saw one, it would
// stop all of its containers in order to move them.
func (h *host) findFormerNetworks(ctx context.Context) error {
	var networks []dockerNetwork
	err := h.docker.get(ctx, "/networks", &networks)
	for _, n := range networks {
		isInFile := slices.ContainsFunc(slices.Collect(maps.Values(h.project.Networks)), func(wanted compose.Network) bool { return wanted.Name == n.Name })
		if n.Labels[composelabel.Project] == h.project.Name && !isInFile {
			h.formerNetworks, h.formerNames = append(h.formerNetworks, n.ID), append(h.formerNames, n.Name)
		}
	}
	return err
}

func (h *host) findImages(ctx context.Context) (err error) {
	for _, s := range h.services {
		if s.image, err = h.docker.image(ctx, s.Image); err != nil {
			return err
		}
	}
	return nil
}

// identify checks that heddle and Docker can take part in a rollout.
func (h *host) identify(ctx context.Context) (err error) {
	if h.status, err = h.heddle.Status(ctx); err != nil {
		return err
	}
	if _, err := h.docker.do(ctx, http.MethodGet, "/_ping", nil); err != nil || !h.status.Member {
		return err
	}

	view, err := h.heddle.Copy(ctx)
	for _, node := range view.Nodes {
		if node.ID == h.status.Node {
			h.availability, h.labels = node.Availability, node.Labels
		}
	}
	return err
}

// lock waits until no other rollout of the project uses the host.
func (h *host) lock(ctx context.Context) error {
	announce := sync.OnceFunc(func() { h.say("waiting for another rollout of %s", h.project.Name) })
	for began := time.Now(); time.Since(began) < h.Ready; {
		if locked, err := h.conn.TryLock(h.project.Name); locked || err != nil {
			h.isLocked = locked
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
	return h.conn.WithDockerHost(func(address string) error { return h.runCompose(ctx, address, args...) })
}

// runCompose runs Compose against the engine at an address, with the edits that this host needs.
func (h *host) runCompose(ctx context.Context, address string, args ...string) error {
	cli, err := h.project.With(h.mountEdits())
	if err != nil {
		return err
	}
	return cli.At(address).Run(ctx, args...)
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
