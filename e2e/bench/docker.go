//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

const image = "bench" // contains only this binary, which is static

// swarmLab is a lab of hosts that run dockerd, followed by two that do not.
type swarmLab struct {
	*lab.Lab
	managers, workers int
	engines           map[*lab.Host]engine
}

// newSwarmLab creates the hosts, starts dockerd on each node and imports the image.
func newSwarmLab(ctx context.Context, managers, workers int) (*swarmLab, error) {
	l, err := lab.New(ctx, "swarm", lab.Config{Hosts: managers + workers + 2})
	if err != nil {
		return nil, err
	}
	s := &swarmLab{l, managers, workers, map[*lab.Host]engine{}}
	var mu sync.Mutex
	g, ctx := errgroup.WithContext(ctx)
	for _, h := range s.nodes() {
		g.Go(func() error {
			e, err := startEngine(ctx, h)
			mu.Lock()
			defer mu.Unlock()
			s.engines[h] = e
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

func (s *swarmLab) close() error {
	var errs []error
	for _, e := range s.engines {
		errs = append(errs, e.Close())
	}
	return errors.Join(append(errs, s.Close())...)
}

// nodes returns the hosts that run dockerd, managers first.
func (s *swarmLab) nodes() []*lab.Host { return s.Hosts()[:s.managers+s.workers] }

// engine is a dockerd that has the benchmark image.
type engine struct{ *dockerd.Engine }

func startEngine(ctx context.Context, h *lab.Host, options ...string) (engine, error) {
	e := dockerd.New(h, options...)
	err := e.Start(ctx)
	if err == nil {
		err = e.Import(ctx, image, image, "/proc/self/exe")
	}
	return engine{e}, err
}

// create creates an idle container in a network.
func (e engine) create(ctx context.Context, name, network string) error {
	_, err := e.Call(ctx, "POST", "/containers/create?name="+name, map[string]any{
		"Image": image, "Cmd": append([]string{"/" + image}, probe.Args("serve")[1:]...),
		"HostConfig": map[string]any{
			"NetworkMode": network, "LogConfig": map[string]string{"Type": "none"},
		},
	})
	return err
}

func (e engine) start(ctx context.Context, name string) error {
	_, err := e.Call(ctx, "POST", "/containers/"+name+"/start", nil)
	return err
}

func (e engine) remove(ctx context.Context, name string) error {
	_, err := e.Call(ctx, "DELETE", "/containers/"+name+"?force=1", nil)
	return err
}

// run creates and starts a container.
func (e engine) run(ctx context.Context, name, network string) (c dockerd.Container, err error) {
	if err = e.create(ctx, name, network); err != nil {
		return c, err
	}
	if err = e.start(ctx, name); err != nil {
		return c, err
	}
	return e.Container(ctx, name)
}

// createOverlay creates an attachable overlay network and returns its ID.
func (e engine) createOverlay(ctx context.Context, name string) (string, error) {
	b, err := e.Call(ctx, "POST", "/networks/create", map[string]any{
		"Name": name, "Driver": "overlay", "Attachable": true, "CheckDuplicate": true,
	})
	if err != nil {
		return "", err
	}
	var created struct{ ID string }
	err = json.Unmarshal(b, &created)
	return created.ID, err
}

// removeOverlay removes a network. It retries while the managers still list attachments of removed
// containers.
func (e engine) removeOverlay(ctx context.Context, id string) error {
	return cluster.Eventually(ctx, 20*time.Second, func(ctx context.Context) error {
		_, err := e.Call(ctx, "DELETE", "/networks/"+id, nil)
		return err
	})
}

// dockerRSS returns the RSS of dockerd and its containerd in MiB.
func dockerRSS(h *lab.Host) (dockerd, containerd float64, err error) {
	comms, err := filepath.Glob(h.Path("/proc/[0-9]*/comm"))
	if err != nil {
		return 0, 0, err
	}
	for _, file := range comms {
		comm, err := os.ReadFile(file)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESRCH) {
			continue
		}
		into := map[string]*float64{
			"dockerd\n": &dockerd, "containerd\n": &containerd,
		}[string(comm)]
		if into == nil {
			continue
		}
		status, err := os.ReadFile(filepath.Join(filepath.Dir(file), "status"))
		if err != nil {
			return 0, 0, err
		}
		_, rss, _ := strings.Cut(string(status), "VmRSS:")
		kb, err := strconv.ParseFloat(strings.Fields(rss + " ")[0], 64)
		if err != nil {
			return 0, 0, err
		}
		*into += kb / 1024
	}
	return dockerd, containerd, nil
}
