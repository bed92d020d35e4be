//go:build linux

package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/testenv"
)

// makeHost sets up the host name, mounts and configuration files. It runs in the new namespaces.
func makeHost(cfg setup) error {
	if err := unix.Sethostname([]byte(cfg.Name)); err != nil {
		return fmt.Errorf("failed to set the host name: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("failed to make mounts private: %w", err)
	}
	if err := mount(
		"proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "",
	); err != nil {
		return err
	}
	if err := mount("run", "/run", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755"); err != nil {
		return err
	}
	if err := mountSys(); err != nil {
		return err
	}
	for _, dir := range []string{"/run/lock", "/run/netns", "/run/lab"} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	if err := mountPublicHeddle(cfg.Bin); err != nil {
		return err
	}
	if err := configureDockerCLI(cfg.DockerPrefix); err != nil {
		return err
	}
	for _, dir := range []string{"/etc", "/var/lib"} {
		if err := mountPrivate(dir); err != nil {
			return err
		}
	}
	for _, dir := range []string{"/var/lib/heddle", "/etc/heddle"} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}
	// Hide the machine's own per-namespace configuration from the host.
	if _, err := os.Stat("/etc/netns"); err == nil {
		if err := mount("netns", "/etc/netns", "tmpfs", 0, "mode=755"); err != nil {
			return err
		}
	}
	if err := mount(cfg.Data, "/var/lib/heddle", "", unix.MS_BIND, ""); err != nil {
		return err
	}
	if cfg.InMemory {
		if err := mount("state", "/var/lib/heddle", "tmpfs", 0, "mode=700"); err != nil {
			return err
		}
	}
	// With systemd-resolved this is a symbolic link into /run, which is empty here.
	if err := os.RemoveAll("/etc/resolv.conf"); err != nil {
		return err
	}
	for file, text := range map[string]string{
		"/etc/hostname": cfg.Name + "\n", "/etc/hosts": cfg.Hosts,
		// The resolver is the switch. With a loopback address Docker would use public resolvers.
		"/etc/resolv.conf":                             resolvConf(cfg.Resolver),
		"/proc/sys/net/ipv6/conf/all/disable_ipv6":     "0",
		"/proc/sys/net/ipv6/conf/default/disable_ipv6": "0",
	} {
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			if strings.HasPrefix(file, "/proc/sys/net/ipv6") {
				return fmt.Errorf(
					"IPv6 is disabled in this kernel; boot it without ipv6.disable=1 (%w)", err,
				)
			}
			return err
		}
	}
	// systemd makes mounts shared, so do the same within the host.
	return unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, "")
}

// PublicBin has the heddle of Config.Bin for users other than root, who may be unable to enter the
// checkout. It is in the hosts' PATH.
const PublicBin = "/run/lab/bin"

func mountPublicHeddle(bin string) error {
	program := filepath.Join(bin, "heddle")
	if _, err := os.Stat(program); bin == "" || err != nil {
		return nil
	}
	if err := errors.Join(os.Mkdir(PublicBin, 0o755), os.WriteFile(PublicBin+"/heddle", nil, 0o755)); err != nil {
		return err
	}
	return mount(program, PublicBin+"/heddle", "", unix.MS_BIND, "")
}

func mount(src, dst, fs string, flags uintptr, data string) error {
	if err := unix.Mount(src, dst, fs, flags, data); err != nil {
		return fmt.Errorf("failed to mount %s on %s: %w", fs, dst, err)
	}
	return nil
}

// mountSys mounts this network namespace's sysfs and preserves the cgroup mounts under it. It also
// mounts a new bpffs, so that pinned eBPF objects are removed with the host.
func mountSys() error {
	const keep = "/run/cgroup"
	if err := os.Mkdir(keep, 0o755); err != nil {
		return err
	}
	held := unix.Mount("/sys/fs/cgroup", keep, "", unix.MS_BIND|unix.MS_REC, "") == nil

	// Covered mounts would stay in the mount table, and Podman fails if it cannot unmount those under
	// /sys/kernel. EINVAL means that /sys is not a mount point, or is locked by a user namespace.
	if err := unix.Unmount("/sys", unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("failed to unmount the inherited /sys: %w", err)
	}
	if err := mount(
		"sysfs", "/sys", "sysfs", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "",
	); err != nil {
		return err
	}
	if held {
		if err := mount(keep, "/sys/fs/cgroup", "", unix.MS_MOVE, ""); err != nil {
			return err
		}
	}
	if testenv.InUserNamespace() { // which may not mount a bpffs
		return os.Remove(keep)
	}
	return errors.Join(os.Remove(keep),
		mount("bpf", "/sys/fs/bpf", "bpf", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=700"))
}

// mountPrivate mounts an overlayfs on dir so that the host's changes stay private.
func mountPrivate(dir string) error {
	layer := filepath.Join("/run/lab", strings.ReplaceAll(dir[1:], "/", "-"))
	if testenv.InUserNamespace() {
		// There, overlayfs cannot copy the real root's files, and refuses a directory with mounts
		// below it, such as Docker's.
		return mountLinks(dir, layer)
	}
	for _, d := range []string{layer + "/upper", layer + "/work"} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			return err
		}
	}
	return mount("overlay", dir, "overlay", 0,
		fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%s/work", dir, layer, layer))
}

// ownEntries are the names in /etc and /var/lib that each host creates for itself.
var ownEntries = []string{"hostname", "hosts", "resolv.conf", "heddle", "netns"}

// mountLinks covers dir with a tmpfs of symbolic links to its entries, which it moves to original.
func mountLinks(dir, original string) error {
	entries, err := os.ReadDir(dir)
	if err := errors.Join(err, os.MkdirAll(original, 0o755)); err != nil {
		return err
	}
	if err := mount(dir, original, "", unix.MS_BIND|unix.MS_REC, ""); err != nil {
		return err
	}
	if err := mount("links", dir, "tmpfs", 0, "mode=755"); err != nil {
		return err
	}

	for _, entry := range entries {
		if slices.Contains(ownEntries, entry.Name()) {
			continue
		}
		target := filepath.Join(original, entry.Name())
		if link, err := os.Readlink(target); err == nil { // it may be relative to dir
			target = link
		}
		if err := os.Symlink(target, filepath.Join(dir, entry.Name())); err != nil {
			return err
		}
	}
	return nil
}
