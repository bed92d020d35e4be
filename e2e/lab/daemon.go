//go:build linux

package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	readyTimeout = 20 * time.Second
	stopTimeout  = 20 * time.Second
)

// StartDaemon starts `heddle daemon` with the arguments and waits until it is ready. The daemon is
// not restarted if it exits.
func (h *Host) StartDaemon(args ...string) error { return h.startDaemon(0, args) }

// SuperviseDaemon is like StartDaemon, but restarts the daemon 100 ms after each exit.
func (h *Host) SuperviseDaemon(args ...string) error {
	return h.startDaemon(100*time.Millisecond, args)
}

func (h *Host) startDaemon(restart time.Duration, args []string) error {
	if p := h.Daemon(); p != nil {
		return fmt.Errorf("%s: a daemon is already running", h.Name())
	}
	log, err := os.OpenFile(h.LogFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	p, err := h.Start(Command{
		Args: h.daemonCommand(args), Stdout: log, Stderr: log, Notify: true,
		Restart: restart,
	})
	if err != nil {
		return err
	}
	h.mu.Lock()
	h.daemon = p
	h.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	if err := p.WaitReady(ctx); err != nil {
		return fmt.Errorf("%w; end of its log:\n%s", err, tail(h.DaemonLog(), 15))
	}
	return nil
}

// Daemon returns the running daemon, or nil.
func (h *Host) Daemon() *Process {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.daemon == nil {
		return nil
	}
	select {
	case <-h.daemon.done:
		return nil
	default:
		return h.daemon
	}
}

var errNoDaemon = errors.New("no daemon is running")

// KillDaemon sends SIGKILL and waits for the daemon to exit.
func (h *Host) KillDaemon() error {
	p := h.Daemon()
	if p == nil {
		return fmt.Errorf("%s: %w", h.Name(), errNoDaemon)
	}
	if err := p.sendRequest(request{ID: p.id, Signal: unix.SIGKILL, Final: true}); err != nil {
		return err
	}
	<-p.Done()
	return nil
}

// StopDaemon sends SIGTERM and returns an error unless the daemon exits cleanly.
func (h *Host) StopDaemon() error {
	p := h.Daemon()
	if p == nil {
		return fmt.Errorf("%s: %w", h.Name(), errNoDaemon)
	}
	if err := p.Stop(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	return p.Wait(ctx)
}

// DropStoredFDs closes the descriptors that a daemon has stored, as systemd does when a unit stops
// without restarting. Until then, a stopped or killed daemon counts as restarting.
func (h *Host) DropStoredFDs(ctx context.Context) error {
	p, err := h.Start(Command{Args: []string{"true"}, dropFDs: true})
	if err != nil {
		return err
	}
	return p.Wait(ctx)
}

// PauseDaemon stops the daemon's process (SIGSTOP) until ContinueDaemon.
func (h *Host) PauseDaemon() error { return h.signalDaemon(unix.SIGSTOP) }

// ContinueDaemon resumes a paused daemon.
func (h *Host) ContinueDaemon() error { return h.signalDaemon(unix.SIGCONT) }

func (h *Host) signalDaemon(s unix.Signal) error {
	p := h.Daemon()
	if p == nil {
		return fmt.Errorf("%s: %w", h.Name(), errNoDaemon)
	}
	return p.Signal(s)
}

// LogFile returns the path of the daemon's log, as seen from outside the host.
func (h *Host) LogFile() string { return filepath.Join(h.lab.dir, h.Name(), "daemon.log") }

// DaemonLog returns the output of all of the host's daemon runs.
func (h *Host) DaemonLog() string {
	b, _ := os.ReadFile(h.LogFile())
	return string(b)
}

// RSS returns the daemon's resident memory in bytes.
func (h *Host) RSS() (int64, error) {
	p := h.Daemon()
	if p == nil {
		return 0, fmt.Errorf("%s: %w", h.Name(), errNoDaemon)
	}
	b, err := os.ReadFile(h.Path(fmt.Sprintf("/proc/%d/status", p.PID())))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(b)) {
		if v, ok := strings.CutPrefix(line, "VmRSS:"); ok {
			kb, err := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(v), " kB"), 10, 64)
			return kb << 10, err
		}
	}
	return 0, fmt.Errorf("%s: no VmRSS in the daemon's status", h.Name())
}

// CPU returns the daemon's CPU time, with a resolution of 10 ms.
func (h *Host) CPU() (time.Duration, error) {
	p := h.Daemon()
	if p == nil {
		return 0, fmt.Errorf("%s: %w", h.Name(), errNoDaemon)
	}
	stat, err := readStat(h.Path("/proc"), p.PID())
	return stat.own, err
}

// tail returns the last n lines of s.
func tail(s string, n int) string {
	lines := strings.Split(strings.TrimRight(s, "\n"), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}
