package sshdial

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

// runWithTerminal runs a command with a controlling terminal, which sudo's option requiretty demands. The
// command's streams stay as they are, because a terminal from `ssh -t` would alter the data.
func runWithTerminal(cmd *exec.Cmd) error {
	primary, secondary, err := openTerminal()
	if err != nil {
		return cmd.Run() // few hosts need it
	}
	defer primary.Close()
	defer secondary.Close()
	go func() { _, _ = io.Copy(io.Discard, primary) }()

	const firstExtraFile = 3
	cmd.ExtraFiles = []*os.File{secondary}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: firstExtraFile}
	cmd.Cancel = primary.Close // sudo passes a hangup on, but not SIGKILL
	return cmd.Run()
}

// openTerminal returns both ends of a new pseudoterminal.
func openTerminal() (primary, secondary *os.File, _ error) {
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, nil, err
	}
	primary = os.NewFile(uintptr(fd), "/dev/ptmx")

	number, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0)
	}
	if err == nil {
		secondary, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	}
	if err != nil {
		primary.Close()
		return nil, nil, err
	}
	return primary, secondary, nil
}
