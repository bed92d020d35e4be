//go:build linux

package vm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"
)

const (
	initArg     = "heddle-vm-init"   // argv[1] of a container's first process
	agentSocket = "/dev/" + portName // replaces the serial port in a container
	bootIDFile  = "/proc/sys/kernel/random/boot_id"
)

// A container's root user is this machine's. These lists keep systemd and the programs under test
// from changing the machine: its clock, devices, kernel modules and global settings. They do not
// confine a hostile program.
var (
	capabilities = []int{
		unix.CAP_AUDIT_WRITE, unix.CAP_BPF, unix.CAP_CHOWN, unix.CAP_DAC_OVERRIDE,
		unix.CAP_DAC_READ_SEARCH, unix.CAP_FOWNER, unix.CAP_FSETID, unix.CAP_KILL, unix.CAP_NET_ADMIN,
		unix.CAP_NET_BIND_SERVICE, unix.CAP_NET_BROADCAST, unix.CAP_NET_RAW, unix.CAP_PERFMON,
		unix.CAP_SETFCAP, unix.CAP_SETGID, unix.CAP_SETPCAP, unix.CAP_SETUID, unix.CAP_SYS_ADMIN,
		unix.CAP_SYS_CHROOT, unix.CAP_SYS_PTRACE, unix.CAP_SYS_RESOURCE,
	}
	devices       = []string{"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty", "/dev/net/tun"}
	readOnlyPaths = []string{"/proc/sys", "/proc/sysrq-trigger", "/proc/acpi", "/proc/bus", "/proc/fs", "/proc/irq", "/proc/scsi"}
)

// execSystemd is a container's first process. It mounts an overlay of disk on image as the root, and
// becomes systemd. Descriptor 3 is the network namespace.
func execSystemd(image, disk string) error {
	runtime.LockOSThread() // namespaces and capabilities belong to the thread that calls exec
	const netns = 3
	if err := errors.Join(unix.Setns(netns, unix.CLONE_NEWNET), unix.Close(netns)); err != nil {
		return fmt.Errorf("failed to enter the network namespace: %w", err)
	}
	if err := unix.Unshare(unix.CLONE_NEWCGROUP); err != nil {
		return fmt.Errorf("failed to create the cgroup namespace: %w", err)
	}

	root := filepath.Join(disk, "root")
	if err := mountRoot(root, image, disk); err != nil {
		return err
	}
	if err := pivotRoot(root); err != nil {
		return fmt.Errorf("failed to change the root to %s: %w", root, err)
	}

	if err := dropCapabilities(); err != nil {
		return fmt.Errorf("failed to drop capabilities: %w", err)
	}
	// The parent-death signal is a property of the thread, too.
	if err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0); err != nil {
		return err
	}
	return unix.Exec("/sbin/init", []string{"/sbin/init"}, []string{"container=heddle-lab"})
}

// mountRoot mounts the file systems of https://systemd.io/CONTAINER_INTERFACE under root.
func mountRoot(root, image, disk string) error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("failed to make mounts private: %w", err)
	}
	m := mounter{root: root}
	m.mount("overlay", "/", 0, fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%[2]s/work", image, disk))
	m.bind(disk+"/state", "/var/lib/heddle")

	m.mount("tmpfs", "/dev", 0, "mode=755")
	for _, device := range devices {
		m.copyDevice(device)
	}
	m.bind(filepath.Join(disk, portName), agentSocket)

	// With a read-only /sys, systemd does not start udev.
	m.mount("sysfs", "/sys", unix.MS_RDONLY, "")
	m.mount("cgroup2", "/sys/fs/cgroup", 0, "")
	m.mount("bpf", "/sys/fs/bpf", 0, "mode=700")

	// The settings in /proc/sys/net belong to the network namespace, so they stay writable.
	m.mount("proc", "/proc", 0, "")
	m.bind(root+"/proc/sys/net", "/proc/sys/net")
	for _, path := range readOnlyPaths {
		m.makeReadOnly(path)
	}

	// heddle detects a reboot by the boot ID.
	id, err := os.ReadFile("/proc/sys/kernel/random/uuid")
	if err == nil {
		err = os.WriteFile(disk+"/boot_id", id, 0o644)
	}
	m.bind(disk+"/boot_id", bootIDFile)
	return errors.Join(err, m.err)
}

// mounter mounts file systems under a root directory, until one of them fails.
type mounter struct {
	root string
	err  error
}

func (m *mounter) mount(fsType, path string, flags uintptr, options string) {
	if m.err == nil {
		m.err = os.MkdirAll(m.root+path, 0o755)
	}
	m.call(fsType, path, fsType, flags, options)
}

// bind mounts source at path, with the mounts below it. A missing path is created as a file.
func (m *mounter) bind(source, path string) {
	if _, err := os.Stat(m.root + path); m.err == nil && err != nil {
		m.err = errors.Join(os.MkdirAll(filepath.Dir(m.root+path), 0o755), os.WriteFile(m.root+path, nil, 0o644))
	}
	m.call(source, path, "", unix.MS_BIND|unix.MS_REC, "")
}

// copyDevice creates a node for one of this machine's devices. With a bind mount, the container
// could change the permissions of the original.
func (m *mounter) copyDevice(path string) {
	if m.err != nil {
		return
	}
	var stat unix.Stat_t
	node := m.root + path
	err := errors.Join(unix.Stat(path, &stat), os.MkdirAll(filepath.Dir(node), 0o755))
	if err == nil {
		err = errors.Join(unix.Mknod(node, stat.Mode, int(stat.Rdev)), os.Chmod(node, 0o666))
	}
	if err != nil {
		m.err = fmt.Errorf("failed to create %s: %w", path, err)
	}
}

// makeReadOnly protects a path if this kernel has it. Mounts below it stay as they are.
func (m *mounter) makeReadOnly(path string) {
	if _, err := os.Stat(m.root + path); errors.Is(err, os.ErrNotExist) {
		return
	}
	m.bind(m.root+path, path)
	m.call("", path, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, "")
}

func (m *mounter) call(source, path, fsType string, flags uintptr, options string) {
	if m.err != nil {
		return
	}
	if err := unix.Mount(source, m.root+path, fsType, flags, options); err != nil {
		m.err = fmt.Errorf("failed to mount %s: %w", path, err)
	}
}

// pivotRoot makes dir the root and detaches this machine's mounts; see pivot_root(2). It then makes
// all mounts shared, which systemd does itself only outside a container.
func pivotRoot(dir string) error {
	if err := unix.Chdir(dir); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return err
	}
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return err
	}
	return errors.Join(unix.Chdir("/"), unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, ""))
}

// dropCapabilities reduces the bounding set, which limits what root has after exec.
func dropCapabilities() error {
	for c := 0; ; c++ {
		if slices.Contains(capabilities, c) {
			continue
		}
		err := unix.Prctl(unix.PR_CAPBSET_DROP, uintptr(c), 0, 0, 0)
		if errors.Is(err, unix.EINVAL) { // past the kernel's last capability
			return nil
		}
		if err != nil {
			return err
		}
	}
}
