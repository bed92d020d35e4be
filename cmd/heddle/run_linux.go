package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// runIn runs a program in the network namespace at path and returns its exit code. The program
// stays in this process group, so terminal signals and job control apply to both. Other signals are
// forwarded. If this process is killed, the program is killed too.
func (c *cli) runIn(ctx context.Context, path, program string, args []string) (int, error) {
	ns, err := netns.Open(path, 0)
	if err != nil {
		return 0, err
	}
	defer ns.Close()

	signals := make(chan os.Signal, 16)
	signal.Notify(signals, unix.SIGINT, unix.SIGQUIT, unix.SIGHUP, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2)
	defer signal.Stop(signals)
	if ctx.Err() != nil {
		return exitBySignal + int(unix.SIGINT), nil
	}

	cmd := &exec.Cmd{
		Path:        program,
		Args:        args,
		Stdin:       c.in,
		Stdout:      c.out,
		Stderr:      c.err,
		SysProcAttr: &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL},
	}
	// The thread must outlive the program, because Pdeathsig fires when the parent thread exits.
	err = netns.Do(ns, func() error {
		if err := mountResolvConf(path); err != nil {
			c.note("warning: %s cannot resolve other workloads by name: %s", args[0], err)
		}
		if err := cmd.Start(); err != nil {
			return startError(args[0], err)
		}
		return waitAndForward(cmd, signals)
	})

	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		if status := exit.Sys().(syscall.WaitStatus); status.Signaled() {
			return exitBySignal + int(status.Signal()), nil
		}
		return exit.ExitCode(), nil
	}
	return 0, err
}

// waitAndForward waits for cmd to exit, and forwards signals to it until then.
func waitAndForward(cmd *exec.Cmd, signals <-chan os.Signal) error {
	exited := make(chan struct{})
	var forwarder sync.WaitGroup
	forwarder.Go(func() { forwardSignals(signals, cmd.Process, exited) })

	err := cmd.Wait()
	close(exited)
	forwarder.Wait()
	return err
}

// forwardSignals sends p the signals that it has not already received from the terminal.
func forwardSignals(signals <-chan os.Signal, p *os.Process, exited <-chan struct{}) {
	for {
		select {
		case s := <-signals:
			if !fromTerminal(s) {
				_ = p.Signal(s) // fails only if the process has just exited
			}
		case <-exited:
			return
		}
	}
}

// fromTerminal reports whether the terminal sends s to its whole foreground process group, which
// contains both this process and the program.
func fromTerminal(s os.Signal) bool {
	if s != unix.SIGINT && s != unix.SIGQUIT && s != unix.SIGHUP {
		return false
	}

	tty, err := os.Open("/dev/tty")
	if err != nil {
		return false // there is no controlling terminal
	}
	defer tty.Close()
	group, err := unix.IoctlGetInt(int(tty.Fd()), unix.TIOCGPGRP)
	return err == nil && group == unix.Getpgrp()
}
