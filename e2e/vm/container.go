//go:build linux

package vm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// container is a host that runs on this machine's kernel: systemd is PID 1 in its own PID, mount,
// network, UTS, IPC and cgroup namespaces. Its only link leads to the lab's switch.
type container struct {
	dir string // the host's disk, as laid out by stageDisk
}

// newContainer copies a staged disk. The copy is in /var/tmp, because /tmp is often a file system
// that overlayfs cannot write to.
func newContainer(ctx context.Context, staged string) (*container, error) {
	dir, err := os.MkdirTemp("/var/tmp", "heddle-container-")
	if err != nil {
		return nil, err
	}
	if _, err := output(exec.CommandContext(ctx, "cp", "-a", staged+"/.", dir)); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return &container{dir: dir}, nil
}

// bootContainer also waits for the network, because systemd starts faster than IPv6 verifies an
// address.
func (h *Host) bootContainer(ctx context.Context) error {
	if err := h.startContainer(); err != nil {
		return fmt.Errorf("failed to power on %s: %w", h.Name(), err)
	}
	if err := h.waitBooted(ctx, ""); err != nil {
		return err
	}
	return h.Run(ctx, "systemctl", "start", "network-online.target")
}

// startContainer starts systemd and waits for the agent to connect.
func (h *Host) startContainer() (err error) {
	var undo []func()
	release := func() {
		for _, f := range slices.Backward(undo) {
			f()
		}
	}
	started := false
	defer func() {
		if !started {
			release()
		}
	}()

	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(h.container.dir, portName)})
	if err != nil {
		return err
	}
	undo = append(undo, func() { listener.Close() })

	netns, disconnect, err := h.connectContainer()
	if err != nil {
		return err
	}
	defer netns.Close()
	undo = append(undo, disconnect)

	cgroup, err := newCgroup()
	if err != nil {
		return fmt.Errorf("failed to create the cgroup: %w", err)
	}
	defer cgroup.Close()
	undo = append(undo, func() { h.leftover = errors.Join(h.leftover, removeCgroup(cgroup.Name())) })

	cmd := exec.Command("/proc/self/exe", initArg, filepath.Join(h.lab.image, "root"), h.container.dir)
	cmd.ExtraFiles = []*os.File{netns}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC,
		UseCgroupFD: true, CgroupFD: int(cgroup.Fd()),
	}
	if err := h.start(cmd, release); err != nil {
		return err
	}
	started = true

	_ = listener.SetDeadline(time.Now().Add(bootTimeout))
	agent, err := listener.Accept()
	if err != nil {
		return fmt.Errorf("the agent did not connect: %w; console output:\n%s", err, h.Console())
	}
	h.agent = newAgentConn(agent)
	return nil
}

// connectContainer returns a network namespace whose eth0 is on the underlay.
func (h *Host) connectContainer() (netns *os.File, disconnect func(), err error) {
	if h.lab.underlay != nil {
		netns, err = os.Open(h.lab.underlay.Host(h.n).Path("/proc/1/ns/net"))
		return netns, func() {}, err
	}

	if netns, err = newNetns(func() error { return nil }); err != nil {
		return nil, nil, fmt.Errorf("failed to create the network namespace: %w", err)
	}
	tap, err := addNIC(netns, h.mac())
	if err != nil {
		netns.Close()
		return nil, nil, fmt.Errorf("failed to create eth0: %w", err)
	}
	return netns, h.lab.sw.connect(tap), nil
}

// rebootContainer shuts systemd down and starts it again, because a PID namespace ends with its
// first process.
func (h *Host) rebootContainer(ctx context.Context) error {
	if err := h.Run(ctx, "systemctl", "reboot"); err != nil && !errors.Is(err, errOff) {
		return err
	}
	select {
	case <-h.exited:
		return h.Boot(ctx)
	case <-time.After(bootTimeout):
		return fmt.Errorf("%s did not shut down", h.Name())
	case <-ctx.Done():
		return ctx.Err()
	}
}

// newNetns creates a network namespace and runs setUp in it.
func newNetns(setUp func() error) (netns *os.File, err error) {
	const own = "/proc/thread-self/ns/net"
	err = lab.InNetNS(own, func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		if err := setUp(); err != nil {
			return err
		}
		netns, err = os.Open(own)
		return err
	})
	return netns, err
}

// nicScript bridges a tap to a veth. heddle would take the tap itself for a VPN's interface.
const nicScript = `link add br0 up type bridge mcast_snooping 0
link add veth0 type veth peer name eth0 address %s netns /proc/self/fd/3
link set veth0 master br0 up
link set tap0 master br0 up
`

// addNIC adds eth0 to a network namespace, and returns a tap that carries its frames. The tap is in
// another namespace, which exists until the tap is closed.
func addNIC(netns *os.File, mac string) (tap *os.File, err error) {
	outside, err := newNetns(func() error {
		if tap, err = openTap("tap0"); err != nil {
			return err
		}
		cmd := exec.Command("ip", "-batch", "-")
		cmd.Stdin, cmd.ExtraFiles = strings.NewReader(fmt.Sprintf(nicScript, mac)), []*os.File{netns}
		_, err := output(cmd)
		return err
	})
	if err != nil {
		tap.Close()
		return nil, err
	}
	return tap, outside.Close()
}

// openTap creates a tap in the calling thread's network namespace.
func openTap(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)

	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// newCgroup creates a cgroup in the v2 hierarchy and opens its directory.
func newCgroup() (*os.File, error) {
	for _, root := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		var stat unix.Statfs_t
		if unix.Statfs(root, &stat) != nil || stat.Type != unix.CGROUP2_SUPER_MAGIC {
			continue
		}
		dir, err := os.MkdirTemp(root, "heddle-container-")
		if err != nil {
			return nil, err
		}
		if err := os.Chmod(dir, 0o755); err != nil { // systemd's unprivileged services read it
			return nil, errors.Join(err, os.Remove(dir))
		}
		return os.Open(dir)
	}
	return nil, errors.New("cgroup v2 is not mounted at /sys/fs/cgroup")
}

// removeCgroup removes a cgroup and those below it, as soon as the kernel has released their
// processes.
func removeCgroup(top string) error {
	var dirs []string
	err := filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			dirs = append(dirs, path)
		}
		return err
	})
	for _, dir := range slices.Backward(dirs) {
		err = errors.Join(err, cluster.Eventually(context.Background(), 10*time.Second,
			func(context.Context) error { return os.Remove(dir) }))
	}
	return err
}
