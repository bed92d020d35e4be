//go:build linux

// Package dockerd runs Docker Engine on the hosts of a lab: by default the release of [lab.Docker].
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
	startTimeout = 2 * time.Minute          // the API opens only after all containers have started
	dataRoot     = "/var/lib/heddle/docker" // on the lab's disk
)

// Missing returns an error if a program that the default engine needs is not installed.
func Missing() error {
	for _, program := range []string{lab.Docker().Prefix + "/usr/sbin/dockerd", "runc", "busybox", "pigz"} {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("requires %s; `make test-all` installs it", program)
		}
	}
	return nil
}

// Engine is a host's dockerd, with an embedded client for its API. Its state is on the lab's disk,
// and its files in /run and /etc are private to the host.
type Engine struct {
	*rest.Client
	// System selects the dockerd, containerd and CLI of the machine's docker.io package. Set it
	// before Start.
	System bool

	host       *lab.Host
	options    []string
	ownMountNS bool   // runs in its own mount namespace
	cgroup     string // the containers' parent cgroup, relative to the root
	process    *lab.Process
}

// New returns a dockerd for a host without starting it. options are added to the lab's defaults,
// which disable docker0 and the userland proxy. With --exec-root the engine runs in its own mount
// namespace, like Ubuntu's snap, so the host cannot see its containers' namespaces there.
func New(h *lab.Host, options ...string) *Engine {
	lab, name := filepath.Split(filepath.Dir(h.LogFile()))
	return &Engine{
		Client: rest.NewClient(h.Path("/run/docker.sock"), false), host: h, options: options,
		ownMountNS: slices.ContainsFunc(options,
			func(o string) bool { return strings.HasPrefix(o, "--exec-root=") }),
		cgroup: "/heddle-" + filepath.Base(lab) + "-" + name,
	}
}

// mountNSScript runs a program in a persistent mount namespace that receives the host's mounts. It
// retries because the kernel only allows bind-mounting a namespace within an older one, and may
// misjudge the order of namespaces created on different CPUs.
const mountNSScript = `dir=/run/snapd/ns; ns=$dir/docker.mnt
	[ -e $ns ] || {
		mkdir -p $dir; mount --bind $dir $dir; mount --make-private $dir; touch $ns
		for try in $(seq 50); do unshare --mount=$ns --propagation slave true && break; done
	}
	exec nsenter --mount=$ns "$@"`

// Start starts or restarts dockerd and waits until its API responds.
func (e *Engine) Start(ctx context.Context) error {
	log, err := os.OpenFile(e.LogFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	args := slices.Concat([]string{
		"env", "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1", // otherwise Swarm contacts registries
		"GOGC=400", // also for containerd and runc: the tests are short of CPU, not of memory
		"dockerd", "--data-root=" + dataRoot, "--bridge=none",
		"--userland-proxy=false", "--cgroup-parent=" + e.cgroup,
	}, e.releaseOptions(), e.options)
	if slices.Contains(args, useNftables) { // that backend leaves forwarding to the administrator
		if err := e.host.Run(ctx, "sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"); err != nil {
			return err
		}
	}
	args = e.command(args)
	if e.ownMountNS {
		args = append([]string{"sh", "-c", mountNSScript, "sh"}, args...)
	}
	e.process, err = e.host.Start(lab.Command{Stdout: log, Stderr: log, Args: args})
	if err != nil {
		return err
	}
	var v struct{}
	err = cluster.Eventually(ctx, startTimeout, func(ctx context.Context) error {
		return e.Get(ctx, "/version", &v)
	})
	if err != nil {
		return fmt.Errorf("dockerd on %s is not responding: %w; end of its log:\n%s", e.host.Name(),
			err, e.LogTail(2000))
	}
	return nil
}

const useNftables = "--firewall-backend=nftables"

// releaseOptions returns the options that depend on the release. Docker 29 keeps its default image store,
// which is containerd's.
func (e *Engine) releaseOptions() []string {
	switch release := lab.Docker(); {
	case e.System || release.Major < 29:
		return []string{"--storage-driver=overlay2"}
	case release.Nftables:
		return []string{useNftables}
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

// LogFile returns the path of dockerd's log, as seen from outside the host.
func (e *Engine) LogFile() string {
	return filepath.Join(filepath.Dir(e.host.LogFile()), "docker.log")
}

// LogTail returns the last n bytes of dockerd's log.
func (e *Engine) LogTail(n int) string {
	output, _ := os.ReadFile(e.LogFile())
	return string(output[max(0, len(output)-n):])
}

// Kill simulates a crash of dockerd. containerd and the containers keep running.
func (e *Engine) Kill() error { return e.signalAndWait(unix.SIGKILL) }

// Stop shuts dockerd down, which stops the containers unless it was started with --live-restore.
func (e *Engine) Stop() error { return e.signalAndWait(unix.SIGTERM) }

func (e *Engine) signalAndWait(s unix.Signal) error {
	if e.process == nil {
		return nil
	}
	if err := e.process.Signal(s); err != nil {
		return err
	}
	<-e.process.Done()
	return nil
}

// Halt simulates a power failure. It kills dockerd, containerd, the shims and all containers, and
// removes the runtime state that a reboot would clear.
func (e *Engine) Halt(ctx context.Context) error {
	const gone = `awk '$2 ~ "^/run/(docker|containerd)/|^` + dataRoot + `/" {print $2}' /proc/mounts | xargs -r umount -l
		rm -rf /run/containerd /run/docker.pid /run/docker/containerd /run/docker/netns /run/docker/runtime-runc`
	return errors.Join(e.Kill(), e.killContainerd(ctx), e.killContainers(), e.host.Run(ctx, "sh", "-c", gone))
}

// killContainerd kills containerd and its shims in the host's PID namespace. A surviving shim
// would report its container's exit to the next containerd, and dockerd would apply that event to
// the restarted container.
func (e *Engine) killContainerd(ctx context.Context) error {
	const kill = `pids=$(grep -ls ^containerd /proc/[0-9]*/comm | cut -d/ -f3)
		[ -z "$pids" ] || { kill -9 $pids; echo "still running:" $pids >&2; exit 1; }`
	return cluster.Eventually(ctx, startTimeout, func(ctx context.Context) error { return e.host.Run(ctx, "sh", "-c", kill) })
}

// killContainers kills all processes in the containers' cgroups and removes the cgroups.
func (e *Engine) killContainers() error {
	return cluster.Eventually(context.Background(), 10*time.Second,
		func(context.Context) error { return removeCgroup(e.cgroup) })
}

// Close kills dockerd and all containers, and removes their files and cgroups. Everything else is
// removed with the lab.
func (e *Engine) Close() error {
	const clean = `awk -v d=` + dataRoot +
		` 'index($2, d) == 1 {print $2}' /proc/mounts | xargs -r umount -l; rm -rf ` + dataRoot
	err := errors.Join(e.Kill(), e.killContainers())
	return errors.Join(err, e.host.Run(context.Background(), "sh", "-c", clean))
}

// removeCgroup kills the processes of a cgroup and removes it from all hierarchies. It fails while
// they are still exiting.
func removeCgroup(group string) error {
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
			return fmt.Errorf("failed to remove the containers' cgroup: %w", err)
		}
	}
	return nil
}

// Do runs the Docker CLI on the host and returns its trimmed output.
func (e *Engine) Do(ctx context.Context, args ...string) (string, error) {
	out, err := e.host.Output(ctx, e.command(append([]string{"docker"}, args...))...)
	return strings.TrimSpace(out), err
}

// Container is a subset of Docker's container inspection.
type Container struct {
	ID    string `json:"Id"`
	Name  string
	State struct {
		Status string // such as "running" or "restarting"
		Pid    int    // in the host's PID namespace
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

// Container inspects a container by name or ID.
func (e *Engine) Container(ctx context.Context, name string) (c Container, err error) {
	err = e.Get(ctx, "/containers/"+name+"/json", &c)
	return c, err
}

// NetNS returns the path of a running container's network namespace, as seen from outside the host.
func (e *Engine) NetNS(c Container) string {
	return e.host.Path("/run/docker/netns/" + filepath.Base(c.NetworkSettings.SandboxKey))
}
