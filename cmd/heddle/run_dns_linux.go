package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// resolverSockets are the sockets of host services that libc queries instead of reading
// /etc/resolv.conf (nss-resolve(8), nscd(8)). They cannot resolve workload names.
var resolverSockets = []string{"/run/systemd/resolve/io.systemd.Resolve", "/run/nscd/socket"}

// mountResolvConf moves the calling thread and its children into a new mount namespace, in which
// the network namespace's resolv.conf replaces the host's, as in ip-netns(8). It does nothing if
// the namespace has no resolv.conf.
func mountResolvConf(namespace string) error {
	file := filepath.Join("/etc/netns", filepath.Base(namespace), "resolv.conf")
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) ||
		namespace != netns.Run.Path(filepath.Base(namespace)) {
		return nil
	}
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("failed to create a mount namespace: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_SLAVE|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("failed to stop mounts from propagating to the host: %w", err)
	}
	if err := unix.Mount(file, "/etc/resolv.conf", "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("failed to mount %s on /etc/resolv.conf: %w", file, err)
	}
	for _, socket := range resolverSockets {
		if _, err := os.Stat(socket); err != nil {
			continue
		}
		if err := unix.Mount(os.DevNull, socket, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("failed to hide %s: %w", socket, err)
		}
	}
	return nil
}
