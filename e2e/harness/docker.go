//go:build linux

package harness

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// DockerEnv is a Env with Docker engines on some of its hosts.
type DockerEnv struct {
	Env
	Engines map[*lab.Host]*dockerd.Engine
}

// StartEngines starts dockerd on hosts. The options apply only to the first host.
func (env Env) StartEngines(hosts []*lab.Host, options ...string) DockerEnv {
	env.T.Helper()
	return env.StartEnginesWith(hosts, func(h *lab.Host) *dockerd.Engine {
		if h != hosts[0] {
			return dockerd.New(h)
		}
		return dockerd.New(h, options...)
	})
}

// NeedDocker skips the test unless Docker is installed.
func NeedDocker(t *testing.T) {
	t.Helper()
	if err := dockerd.Missing(); err != nil {
		t.Skip(err)
	}
}

// StartEnginesWith starts the engine that newEngine returns for each host.
func (env Env) StartEnginesWith(hosts []*lab.Host, newEngine func(*lab.Host) *dockerd.Engine) DockerEnv {
	env.T.Helper()
	NeedDocker(env.T)
	d := DockerEnv{env, map[*lab.Host]*dockerd.Engine{}}
	g, ctx := errgroup.WithContext(env.T.Context())
	for _, h := range hosts {
		e := newEngine(h)
		d.Engines[h] = e
		env.MarkModified(h)
		env.T.Cleanup(func() {
			if env.T.Failed() {
				env.T.Logf("%s: tail of dockerd's log:\n%s", h.Name(), e.LogTail(3000))
			}
			if err := e.Close(); err != nil {
				env.T.Error(err)
			}
		})
		g.Go(func() error { return errors.Join(e.Start(ctx), e.ImportBusybox(ctx)) })
	}
	if err := g.Wait(); err != nil {
		env.T.Fatal(err)
	}
	return d
}

// Docker runs the Docker CLI on a host and returns its output. It fails the test on error.
func (env DockerEnv) Docker(h *lab.Host, args ...string) string {
	env.T.Helper()
	out, err := env.Engines[h].Do(env.T.Context(), args...)
	if err != nil {
		env.T.Fatal(err)
	}
	return out
}

// RunContainer starts an idle container and returns its IPv4 address. The stop signal is KILL
// because PID 1 ignores SIGTERM.
func (env DockerEnv) RunContainer(h *lab.Host, name, network string, flags ...string) netip.Addr {
	env.T.Helper()
	env.Docker(h, append(append([]string{"run", "-d", "--name", name, "--network", network, "--stop-signal", "KILL"}, flags...), dockerd.Busybox, "sleep", "1000")...)
	return env.ContainerAddr(h, name, network)
}

// ContainerAddr returns a container's IPv4 address in a network.
func (env DockerEnv) ContainerAddr(h *lab.Host, container, network string) netip.Addr {
	env.T.Helper()
	c, err := env.Engines[h].Container(env.T.Context(), container)
	if err != nil {
		env.T.Fatal(err)
	}
	return c.NetworkSettings.Networks[network].IPAddress
}

// CreateSharedNetwork creates a cluster network and waits until it appears in the workers' engines.
func (env DockerEnv) CreateSharedNetwork(name string, flags ...string) {
	env.T.Helper()
	env.Heddle(env.Host(1), append([]string{"network", "create", name}, flags...)...)
	for _, h := range env.Workers() {
		env.WaitFor(SlowTimeout, "Docker on "+h.Name()+" has network "+name, func(ctx context.Context) error {
			_, err := env.Engines[h].Do(ctx, "network", "inspect", name)
			return err
		})
	}
}

// Compose runs docker compose for a project on a host.
func (env DockerEnv) Compose(h *lab.Host, project string, args ...string) {
	env.T.Helper()
	file := "/run/" + project + ".yml"
	if err := h.Run(env.T.Context(), append([]string{"docker", "compose", "-p", project, "-f", file}, args...)...); err != nil {
		env.T.Fatal(err)
	}
}

// AwaitBackend waits until the first host sees a backend of the service store in a state.
func (env Env) AwaitBackend(name, want string) {
	env.T.Helper()
	env.WaitFor(SlowTimeout, fmt.Sprintf("the state of %s is %q", name, want), func(ctx context.Context) error {
		var all []cluster.Backend
		err := env.JSON(ctx, env.Host(1), &all, "service", "ps", "store", "--format", "json")
		hasState := func(b cluster.Backend) bool {
			return b.Workload == name && strings.TrimSuffix(b.Out+": "+b.Detail, ": ") == want
		}
		if err == nil && !slices.ContainsFunc(all, hasState) {
			err = fmt.Errorf("the backends are %+v", all)
		}
		return err
	})
}

// AwaitDockerNetworks waits until a host's engine has exactly these heddle networks.
func (env DockerEnv) AwaitDockerNetworks(h *lab.Host, names ...string) {
	env.T.Helper()
	start := time.Now()
	env.WaitFor(SlowTimeout, fmt.Sprintf("Docker on %s has the networks %q", h.Name(), names), func(ctx context.Context) error {
		return env.CheckDockerNetworks(ctx, h, names)
	})
	env.T.Logf("%s has %q after %v", h.Name(), names, time.Since(start).Round(time.Millisecond))
}

// CheckDockerNetworks returns an error unless a host's engine has exactly these heddle networks.
// names must be sorted.
func (env DockerEnv) CheckDockerNetworks(ctx context.Context, h *lab.Host, names []string) error {
	output, err := env.Engines[h].Do(ctx, "network", "ls", "-f", "driver=heddle", "--format", "{{.Name}}")
	if got := slices.Sorted(slices.Values(strings.Fields(output))); err == nil && !slices.Equal(got, names) {
		err = fmt.Errorf("got networks %q, want %q", got, names)
	}
	return err
}

// Transcript waits, as a reader's typing would, for Docker to have heddle's networks before a docker
// command, and for a new endpoint to get its container's name afterwards.
func (env DockerEnv) Transcript(host, line string) string {
	h := env.HostNamed(host)
	if strings.HasPrefix(line, "docker ") {
		env.WaitFor(testenv.Timeout, "Docker on "+host+" has heddle's networks", func(ctx context.Context) error {
			// List them on every attempt: a network created through Docker gets its name a moment later.
			names, err := env.Do(ctx, h, "network", "ls", "--format", "{{.Name}}")
			if err != nil {
				return ctx.Err() // if heddle cannot list networks, there is nothing to wait for
			}
			return env.CheckDockerNetworks(ctx, h, slices.Sorted(slices.Values(strings.Fields(names))))
		})
	}
	out := env.Env.Transcript(host, line)
	if strings.HasPrefix(line, "docker run -d ") || strings.HasPrefix(line, "docker network connect ") {
		env.WaitFor(testenv.Timeout, "the endpoints on "+host+" have their containers' names", func(ctx context.Context) error {
			names, err := env.Do(ctx, h, "endpoint", "ls", "--local", "--format", "{{.Name}} {{.Health}}")
			if err == nil && (strings.Contains(names, "docker-") || strings.Contains(names, "not known yet")) {
				err = fmt.Errorf("got endpoints %q", strings.Fields(names))
			}
			return err
		})
	}
	return out
}

// ImportNginx creates the image dockerd.Nginx on hosts.
func (env DockerEnv) ImportNginx(hosts ...*lab.Host) {
	env.T.Helper()
	testenv.NeedTools(env.T, "nginx")
	for _, h := range hosts {
		if err := env.Engines[h].ImportNginx(env.T.Context()); err != nil {
			env.T.Fatal(err)
		}
	}
}

// CyclePower simulates a power failure of a host, and starts heddle and Docker again.
func (env DockerEnv) CyclePower(h *lab.Host) {
	env.T.Helper()
	env.Must(errors.Join(h.KillDaemon(), env.Engines[h].Halt(env.T.Context())))
	env.SimulateReboot(h)
	env.Must(errors.Join(h.StartDaemon(), env.Engines[h].Start(env.T.Context())))
}
