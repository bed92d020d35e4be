//go:build linux

// Package resolvmount gives processes that share the host's /etc their workload's resolv.conf.
//
// They see it through a bind mount in their own mount namespace. Linux removes such a mount when the
// host replaces the file below it, so a Keeper mounts it again (decision 78).
package resolvmount

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Dir holds the files that `ip netns exec NAME` mounts over those in /etc (ip-netns(8)).
const Dir = "/etc/netns"

const resolvConf = "/etc/resolv.conf"

// hostSockets are the sockets of host services that libc queries instead of reading resolv.conf
// (nss-resolve(8), nscd(8)). They cannot resolve workload names.
var hostSockets = []string{"/run/systemd/resolve/io.systemd.Resolve", "/run/nscd/socket"}

// File returns the path of a named network namespace's resolv.conf.
func File(namespace string) string { return filepath.Join(Dir, namespace, "resolv.conf") }

// Enter moves the calling thread, which must be locked, into a new mount namespace. There, the named
// network namespace's resolv.conf replaces the host's, and the host's resolver sockets are hidden.
func Enter(namespace string) error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("failed to create a mount namespace: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_SLAVE|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("failed to stop mounts from propagating to the host: %w", err)
	}

	if err := bind(File(namespace), resolvConf); err != nil {
		return err
	}
	for _, socket := range hostSockets {
		if err := hide(socket); err != nil {
			return err
		}
	}
	return nil
}

// hide makes a socket unusable, if it exists.
func hide(socket string) error {
	if err := bind(os.DevNull, socket); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// bind mounts a file on target. Unlike mount(2), it covers a symbolic link itself, so the mount
// survives when the file that the link points to is replaced.
func bind(source, target string) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err == nil {
		defer unix.Close(tree)
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH)
	}
	if errors.Is(err, unix.ENOSYS) { // some system call filters allow only mount(2)
		err = unix.Mount(source, target, "", unix.MS_BIND, "")
	}
	if err != nil {
		return fmt.Errorf("failed to mount %s on %s: %w", source, target, err)
	}
	return nil
}

// makeReadOnly makes a bind mount read-only, and keeps its other restrictions.
func makeReadOnly(target string) error {
	var s unix.Statfs_t
	err := unix.Statfs(target, &s)
	if err == nil {
		kept := uintptr(s.Flags) & (unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC)
		err = unix.Mount("", target, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY|kept, "")
	}
	if err != nil {
		return fmt.Errorf("failed to make %s read-only: %w", target, err)
	}
	return nil
}
