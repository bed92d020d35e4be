// Package wireguard configures WireGuard devices, and provides a userspace implementation for hosts
// whose kernel has none. Each userspace device runs in its own process, so that it outlives the
// daemon. The package contains both that process and the code that starts, finds and stops it.
package wireguard

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// The protocol between the daemon and a userspace process.
const (
	tunFD        = 3 // the TUN device
	readyFD      = 4 // a pipe to which the process writes readyMessage or an error
	readyMessage = "ready"
)

const (
	startTimeout = 10 * time.Second // for a process to start
	exitTimeout  = 2 * time.Second  // for a process to exit before it is killed
)

// TUN creates a TUN device in the calling thread's namespace. The device is deleted when its last
// descriptor is closed.
func TUN(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, datapath.Errorf(datapath.Unsupported,
			"the kernel has no WireGuard, and /dev/net/tun cannot be opened for the userspace fallback: %w; load the module wireguard, or give the host /dev/net/tun", err)
	}
	f := os.NewFile(uintptr(fd), "/dev/net/tun")

	request, err := unix.NewIfreq(name)
	if err == nil {
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("failed to create TUN device %s: %w", name, err)
	}
	return f, nil
}

// Start creates a TUN device in the namespace ns, and starts a process that serves it with UDP
// sockets in the namespace host. It returns once the device can be configured. The process is a
// child of this one, in its own session, and is reaped as soon as it exits.
func Start(command []string, host, ns *os.File, name string) error {
	var tun *os.File
	err := netns.Do(ns, func() (err error) {
		tun, err = TUN(name)
		return err
	})
	if err != nil {
		return err
	}
	defer tun.Close()

	readyReader, readyWriter, err := os.Pipe()
	if err != nil {
		return err
	}
	defer readyReader.Close()

	cmd := &exec.Cmd{
		Path:        command[0],
		Args:        append(slices.Clone(command), name),
		Dir:         "/",
		Env:         []string{},
		Stderr:      os.Stderr,
		ExtraFiles:  []*os.File{tun, readyWriter}, // tunFD and readyFD
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	err = netns.Do(host, cmd.Start)
	readyWriter.Close()
	if err != nil {
		return fmt.Errorf("failed to start %s: %w", strings.Join(cmd.Args, " "), err)
	}

	if err := waitReady(readyReader); err != nil {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		return fmt.Errorf("failed to start %s: %w", strings.Join(cmd.Args, " "), err)
	}
	go func() { _ = cmd.Wait() }() // the reconciler notices the exit when the device disappears
	return nil
}

// waitReady waits for a new process to report on its pipe that it is ready, or why it failed.
func waitReady(pipe *os.File) error {
	_ = pipe.SetReadDeadline(time.Now().Add(startTimeout))
	answer, err := io.ReadAll(pipe)
	if err == nil && string(answer) != readyMessage {
		return errors.New(cmp.Or(string(answer), "the process exited"))
	}
	return err
}
