package kernel

import (
	"errors"
	"log/slog"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/wireguard"
	"github.com/heddle-net/heddle/internal/lasting"
)

// avoidThreadedNAPI makes a WireGuard device receive in softirqs. Linux 6.16 moved that to threads.
// Older kernels with a backport of the change can stop receiving from a peer forever (CVE-2026-52945),
// and their fix is to revert it.
//
// The kernel accepts the setting only while the device has a peer, and keeps it for later ones. It is
// tried once for each device: a container that may not mount sysfs must still get its tunnels.
func (k *Kernel) avoidThreadedNAPI(device datapath.LinkKey) {
	if k.checkedNAPI[device] {
		return
	}
	k.checkedNAPI[device] = true

	if _, affected := hostinfo.OlderThan(6, 16); !affected {
		return
	}

	err := k.resolver.Visit(device.NS, func() error { return writeSysfs("class/net/"+device.Name+"/threaded", "0") })
	if _, inUserspace := wireguard.Find(device.Name); !inUserspace {
		warnOfThreadedNAPI(k.log, device.Name, err)
	}
}

// warnOfThreadedNAPI reports a failure to turn the setting off, unless the kernel or the device lacks it.
func warnOfThreadedNAPI(log *slog.Logger, device string, err error) {
	if err == nil || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP) {
		return
	}
	lasting.Warn(log, lasting.Never, "failed to turn off threaded NAPI, which can stall a WireGuard tunnel (CVE-2026-52945); let the daemon mount sysfs, or use a kernel that has the fix",
		"device", device, "err", err)
}

// writeSysfs writes a file in the sysfs of the calling thread's network namespace. /sys shows only the
// host's links, so it uses a mount that is not attached anywhere.
func writeSysfs(path, value string) error {
	fs, err := unix.Fsopen("sysfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(fs)
	if err := unix.FsconfigCreate(fs); err != nil {
		return err
	}

	root, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(root)

	file, err := unix.Openat(root, path, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	_, err = unix.Write(file, []byte(value))
	return errors.Join(err, unix.Close(file))
}
