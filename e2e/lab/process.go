//go:build linux

package lab

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Command describes a process to start in a host. It runs in its own process group, in the
// directory /.
type Command struct {
	Args       []string
	Env        []string // NAME=VALUE, added to the host's
	Stdin      *os.File // nil means /dev/null, also for Stdout and Stderr
	Stdout     *os.File
	Stderr     *os.File
	Notify     bool          // provides a NOTIFY_SOCKET; see Process.WaitReady
	dropFDs    bool          // see Host.DropStoredFDs
	Restart    time.Duration // delay before restarting after each exit; 0 means never
	Foreground bool          // makes it the foreground process of Stdin, the controlling terminal
}

// Process is a process in a host.
type Process struct {
	host    *Host
	id      int
	args    []string
	started chan struct{} // closed when it has started or failed to start
	ready   chan struct{} // closed when it has sent READY=1
	done    chan struct{} // closed when it has exited and will not be restarted
	err     error         // exit status; valid after done is closed

	mu  sync.Mutex
	pid int
}

func newProcess(h *Host, id int, c Command) *Process {
	return &Process{
		host: h, id: id, args: c.Args, started: make(chan struct{}), ready: make(chan struct{}),
		done: make(chan struct{}),
	}
}

// ExitError reports a nonzero exit code. For a process killed by a signal, Code is 128 plus the
// signal number.
type ExitError struct {
	Host   string
	Args   []string
	Code   int
	Signal unix.Signal
	Stderr string
}

func (e *ExitError) Error() string {
	how := fmt.Sprintf("exit code %d", e.Code)
	if e.Signal != 0 {
		how = e.Signal.String()
	}
	return fmt.Sprintf("%s: %s: %s: %s", e.Host, strings.Join(e.Args, " "), how,
		strings.TrimSpace(e.Stderr))
}

// handle processes an event from the host's init process.
func (p *Process) handle(e event) {
	switch e.What {
	case started:
		p.mu.Lock()
		p.pid = e.PID
		p.mu.Unlock()
		closeOnce(p.started)
	case ready:
		closeOnce(p.ready)
	case exited:
		if e.Code != 0 {
			p.err = &ExitError{Host: p.host.Name(), Args: p.args, Code: e.Code, Signal: e.Signal}
		}
		closeOnce(p.done)
	case failed:
		p.err = fmt.Errorf("%s: %s", p.args[0], e.Err)
		closeOnce(p.started)
		closeOnce(p.done)
	}
}

// PID returns the current process ID inside the host. It changes with each restart.
func (p *Process) PID() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pid
}

// Done returns a channel that is closed when the process has exited and will not be restarted.
func (p *Process) Done() <-chan struct{} { return p.done }

// Wait waits for the process to exit and returns an *ExitError if its exit code is not 0. If ctx is
// done first, Wait returns its error and leaves the process running.
func (p *Process) Wait(ctx context.Context) error {
	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// WaitReady waits until a process started with Notify has sent READY=1.
func (p *Process) WaitReady(ctx context.Context) error {
	select {
	case <-p.ready:
		return nil
	case <-p.done:
		if p.err == nil {
			return fmt.Errorf("%s: %s exited before it was ready", p.host.Name(), p.args[0])
		}
		return p.err
	case <-ctx.Done():
		return fmt.Errorf("%s: %s did not become ready: %w", p.host.Name(), p.args[0], ctx.Err())
	}
}

// Signal sends a signal to the process.
func (p *Process) Signal(s unix.Signal) error { return p.sendRequest(request{ID: p.id, Signal: s}) }

// Stop sends SIGTERM and disables restarts.
func (p *Process) Stop() error {
	return p.sendRequest(request{ID: p.id, Signal: unix.SIGTERM, Final: true})
}

// Kill sends SIGKILL to the process group and disables restarts.
func (p *Process) Kill() error {
	return p.sendRequest(request{ID: p.id, Signal: unix.SIGKILL, Group: true, Final: true})
}

func (p *Process) sendRequest(r request) error {
	if err := send(p.host.conn, r); err != nil {
		return fmt.Errorf("%s: failed to signal %s: %w", p.host.Name(), p.args[0], err)
	}
	return nil
}
