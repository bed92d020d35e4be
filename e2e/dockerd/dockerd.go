//go:build linux

// Package dockerd runs Docker Engine on the hosts of a lab: by default the release that
// tools/install-docker.sh unpacks, with the system's runc.
package dockerd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/rest"
)

const (
	patience = 60 * time.Second         // of a start, on a machine that is busy
	dataRoot = "/var/lib/heddle/docker" // on the lab's disk
)

// Missing returns an error if a program that the default engine needs is not installed.
func Missing() error {
	for _, program := range []string{lab.DockerPrefix + "/usr/sbin/dockerd", "runc", "busybox"} {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("requires %s; `make test-all` installs it", program)
		}
	}
	return nil
}

// Engine is a host's dockerd. The embedded client speaks to its API. State is on the lab's
// disk; what Docker has in /run and /etc is the host's own.
type Engine struct {
	*rest.Client
	// System selects the dockerd, containerd and CLI of the machine's docker.io package. Set it
	// before Start.
	System bool

	host    *lab.Host
	options []string
	apart   bool   // in a mount namespace of its own
	group   string // the cgroup above those of all containers, as a path below the root
	process *lab.Process
}

// New is a host's dockerd that is not started yet. Options are added to those that a lab needs: no
// bridge docker0, no process for each published port. With another --exec-root the engine has a
// mount namespace of its own, as Ubuntu's snap: the host does not see the namespaces of its
// containers there.
func New(h *lab.Host, options ...string) *Engine {
	lab, name := filepath.Split(filepath.Dir(h.LogFile()))
	return &Engine{
		Client: rest.NewClient(h.Path("/run/docker.sock"), false), host: h, options: options,
		apart: slices.ContainsFunc(options,
			func(o string) bool { return strings.HasPrefix(o, "--exec-root=") }),
		group: "/heddle-" + filepath.Base(lab) + "-" + name,
	}
}

// apart runs a program in a mount namespace that outlives it, and sees what the host mounts. The
// kernel mounts a namespace only within an older one, and may take a new one for older where that
// was made on another processor: so it is tried again.
const apart = `dir=/run/snapd/ns; ns=$dir/docker.mnt
	[ -e $ns ] || {
		mkdir -p $dir; mount --bind $dir $dir; mount --make-private $dir; touch $ns
		for try in $(seq 50); do unshare --mount=$ns --propagation slave true && break; done
	}
	exec nsenter --mount=$ns "$@"`

// Start starts dockerd, also after Kill or Stop, and waits until it answers.
func (e *Engine) Start(ctx context.Context) error {
	log, err := os.OpenFile(e.LogFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	args := append([]string{
		"env", "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1", // a swarm asks registries else
		"dockerd", "--data-root=" + dataRoot, "--storage-driver=overlay2", "--bridge=none",
		"--userland-proxy=false", "--cgroup-parent=" + e.group,
	}, e.options...)
	args = e.command(args)
	if e.apart {
		args = append([]string{"sh", "-c", apart, "sh"}, args...)
	}
	e.process, err = e.host.Start(lab.Command{Stdout: log, Stderr: log, Args: args})
	if err != nil {
		return err
	}
	var v struct{}
	err = cluster.Eventually(ctx, patience, func(ctx context.Context) error {
		return e.Get(ctx, "/version", &v)
	})
	if err != nil {
		return fmt.Errorf("dockerd on %s does not answer: %w; its log ends:\n%s", e.host.Name(),
			err, e.LogEnd(2000))
	}
	return nil
}

// command returns a command line that finds the programs of the selected Docker release.
func (e *Engine) command(args []string) []string {
	if e.System {
		return append([]string{"env", "PATH=" + lab.SystemPath}, args...)
	}
	return args
}

// LogFile is where dockerd's output goes, on this machine.
func (e *Engine) LogFile() string {
	return filepath.Join(filepath.Dir(e.host.LogFile()), "docker.log")
}

// LogEnd is the last n bytes of what dockerd has written.
func (e *Engine) LogEnd(n int) string {
	said, _ := os.ReadFile(e.LogFile())
	return string(said[max(0, len(said)-n):])
}

// Kill ends dockerd as a crash does: containerd and the containers stay.
func (e *Engine) Kill() error { return e.end(unix.SIGKILL) }

// Stop asks dockerd to end, which stops the containers unless it was started with
// --live-restore.
func (e *Engine) Stop() error { return e.end(unix.SIGTERM) }

func (e *Engine) end(s unix.Signal) error {
	if e.process == nil {
		return nil
	}
	if err := e.process.Signal(s); err != nil {
		return err
	}
	<-e.process.Done()
	return nil
}

// Halt ends dockerd and all containers as a power failure does, and takes away what a reboot does.
func (e *Engine) Halt(ctx context.Context) error {
	const gone = `for f in $(find /run/docker/containerd -name '*.pid'); do kill -9 $(cat $f) || true; done 2>/dev/null
		awk '$2 ~ "^/run/(docker|containerd)/|^` + dataRoot + `/" {print $2}' /proc/mounts | xargs -r umount -l
		rm -rf /run/containerd /run/docker.pid /run/docker/containerd /run/docker/netns /run/docker/runtime-runc`
	err := errors.Join(e.Kill(), e.endContainers())
	return errors.Join(err, e.host.Run(ctx, "sh", "-c", gone))
}

// endContainers ends all that is in their cgroups, and removes these.
func (e *Engine) endContainers() error {
	return cluster.Eventually(context.Background(), 10*time.Second,
		func(context.Context) error { return removeGroup(e.group) })
}

// Close ends dockerd and all containers, whatever state they are in, and removes what they have on
// the machine's disk and in its cgroups. The rest goes with the lab.
func (e *Engine) Close() error {
	const clean = `awk -v d=` + dataRoot +
		` 'index($2, d) == 1 {print $2}' /proc/mounts | xargs -r umount -l; rm -rf ` + dataRoot
	err := errors.Join(e.Kill(), e.endContainers())
	return errors.Join(err, e.host.Run(context.Background(), "sh", "-c", clean))
}

// removeGroup ends the processes of a cgroup and removes it from all hierarchies. It fails
// while they are ending.
func removeGroup(group string) error {
	tops, err := filepath.Glob("/sys/fs/cgroup/*" + group)
	if err != nil {
		return err
	}
	var dirs []string
	for _, top := range append(tops, "/sys/fs/cgroup"+group) {
		_ = filepath.WalkDir(top, func(path string, d os.DirEntry, err error) error {
			if err == nil && d.IsDir() {
				dirs = append(dirs, path)
			}
			return nil
		})
	}
	for _, d := range slices.Backward(dirs) {
		pids, _ := os.ReadFile(filepath.Join(d, "cgroup.procs"))
		for _, pid := range strings.Fields(string(pids)) {
			var n int
			if _, err := fmt.Sscan(pid, &n); err == nil && n > 1 {
				_ = unix.Kill(n, unix.SIGKILL)
			}
		}
		if err := os.Remove(d); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("remove the containers' cgroup: %w", err)
		}
	}
	return nil
}

// Do runs the program docker on the host and returns what it printed, without the last
// newline.
func (e *Engine) Do(ctx context.Context, args ...string) (string, error) {
	out, err := e.host.Output(ctx, e.command(append([]string{"docker"}, args...))...)
	return strings.TrimSpace(out), err
}

// Container is what the engine says of a container.
type Container struct {
	ID    string `json:"Id"`
	Name  string
	State struct {
		Running bool
		Pid     int // in the host
	}
	NetworkSettings struct {
		SandboxKey string
		Networks   map[string]struct {
			NetworkID, EndpointID string
			IPAddress             netip.Addr
			GlobalIPv6Address     netip.Addr
			MacAddress            string
		}
	}
}

// Container asks for a container by name or ID.
func (e *Engine) Container(ctx context.Context, name string) (c Container, err error) {
	err = e.Get(ctx, "/containers/"+name+"/json", &c)
	return c, err
}

// NetNS is the path of a running container's network namespace, on this machine.
func (e *Engine) NetNS(c Container) string {
	return e.host.Path("/run/docker/netns/" + filepath.Base(c.NetworkSettings.SandboxKey))
}
