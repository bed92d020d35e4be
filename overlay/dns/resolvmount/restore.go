//go:build linux

package resolvmount

import (
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// errGone means that an exposure's process has exited or moved since it was found.
var errGone = errors.New("the process is gone")

// restore mounts the workload's resolv.conf, and hides the host's sockets.
func (e Exposure) restore() error {
	mountNS, err := os.Open(procPath(e.PID, "ns/mnt"))
	if errors.Is(err, os.ErrNotExist) {
		return errGone
	}
	if err != nil {
		return err
	}
	defer mountNS.Close()

	opened := stat(fmt.Sprintf("%s/fd/%d", thisThread, mountNS.Fd()))
	if opened != e.mountNS || stat(procPath(e.PID, "ns/net")) != e.netNS {
		return errGone
	}

	return inMountNamespace(mountNS, func() (err error) {
		for _, socket := range e.sockets {
			err = errors.Join(err, hide(socket))
		}
		if !e.ResolvConf {
			return err
		}
		if bindErr := bind(File(e.Namespace), resolvConf); bindErr != nil {
			return errors.Join(err, bindErr)
		}
		return errors.Join(err, makeReadOnly(resolvConf))
	})
}

// inMountNamespace runs fn in a mount namespace, on a thread that exits afterwards.
func inMountNamespace(ns *os.File, fn func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// The main thread never exits, and defines /proc/self. While it is locked, another is used.
			defer runtime.UnlockOSThread()
			done <- inMountNamespace(ns, fn)
			return
		}

		err := unix.Unshare(unix.CLONE_FS) // threads share their root directory
		if err == nil {
			err = unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS)
		}
		if err != nil {
			done <- fmt.Errorf("failed to enter mount namespace %s: %w", ns.Name(), err)
			return
		}
		done <- fn()
	}()
	return <-done
}
