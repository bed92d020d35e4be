//go:build linux

package lab

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const initArg = "heddle-lab-init" // argv[1] of a host's init process

// Main runs a host's init process and exits if this process was started as one. Programs and test
// binaries that use a lab must call it first.
func Main() {
	if len(os.Args) < 2 || os.Args[1] != initArg {
		return
	}
	c, err := controlConn(os.NewFile(3, "control"))
	if err != nil {
		os.Exit(1)
	}
	s := &supervisor{conn: c, procs: map[int]*child{}}
	s.run()
	s.halt()
}

// halt kills all processes of the host at once, and exits. The kernel would kill them after the exit,
// but would discard their CPU time.
func (s *supervisor) halt() {
	s.mu.Lock() // no process restarts or reports its exit

	// Outside a PID namespace of its own, the signal would reach the whole machine.
	if os.Getpid() == 1 {
		_ = unix.Kill(-1, unix.SIGKILL)
		for {
			if _, err := unix.Wait4(-1, nil, unix.WALL, nil); err != nil && err != unix.EINTR {
				break
			}
		}
	}
	os.Exit(0)
}

// supervisor is a host's init process. It sets up the mounts, starts and signals processes on
// request, and reaps them.
type supervisor struct {
	conn *net.UnixConn
	env  []string

	mu    sync.Mutex // held from fork until the child is in procs, so that no exit is missed
	procs map[int]*child
	store fdStore
}

type child struct {
	request
	pid     int
	files   []uintptr
	final   bool
	closers []func()
}

func (s *supervisor) run() {
	chld := make(chan os.Signal, 1)
	signal.Notify(chld, unix.SIGCHLD)
	go func() {
		for range chld {
			s.reap()
		}
	}()
	buf := make([]byte, maxPacket)
	var cfg setup
	if _, err := receive(s.conn, buf, &cfg); err != nil {
		return
	}
	if err := makeHost(cfg); err != nil {
		_ = send(s.conn, event{What: failed, Err: err.Error(), Denied: errors.Is(err, os.ErrPermission)})
		return
	}
	os.Setenv("PATH", cfg.Path) // for LookPath
	s.env = []string{
		"PATH=" + cfg.Path, "HOME=/root", "USER=root", "LANG=C.UTF-8", "TERM=" + os.Getenv("TERM"),
		"GORACE=atexit_sleep_ms=0 log_path=" + filepath.Join(filepath.Dir(cfg.Data), raceLog),
		"HOSTNAME=" + cfg.Name, "DOCKER_CONFIG=" + dockerConfig,
	}
	s.env = append(s.env, cfg.Env...)
	s.sendEvent(event{What: up})
	for {
		var r request
		fds, err := receive(s.conn, buf, &r)
		if _, bad := err.(*json.SyntaxError); err != nil && !bad {
			return // the lab is gone
		}
		s.handle(r, fds)
	}
}

func (s *supervisor) sendEvent(e event) {
	if send(s.conn, e) != nil {
		os.Exit(0)
	}
}

func (s *supervisor) handle(r request, fds []int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(r.Args) == 0 {
		c := s.procs[r.ID]
		if c == nil {
			return
		}
		c.final = c.final || r.Final
		pid := c.pid
		if r.Group {
			pid = -pid
		}
		if c.pid != 0 {
			_ = unix.Kill(pid, r.Signal)
		} else if c.final {
			s.remove(c, event{ID: c.ID, What: exited}) // between two restarts
		}
		return
	}
	if r.DropFDs {
		s.store.drop()
	}
	c := &child{request: r}
	for _, fd := range fds {
		c.files = append(c.files, uintptr(fd))
		c.closers = append(c.closers, func() { unix.Close(fd) })
	}
	s.procs[r.ID] = c
	if err := s.startChild(c); err != nil {
		s.remove(c, event{ID: r.ID, What: failed, Err: err.Error()})
	}
}

// startChild starts c's process. The caller must hold mu.
func (s *supervisor) startChild(c *child) error {
	path, err := exec.LookPath(c.Args[0])
	if err != nil {
		return err
	}
	env := append(append([]string(nil), s.env...), c.Env...)
	args, files := c.Args, c.files
	if c.Notify {
		sock, err := s.listenNotify(c)
		if err != nil {
			return fmt.Errorf("failed to create the notify socket: %w", err)
		}
		env = append(env, "NOTIFY_SOCKET="+sock)
		if fds, names := s.store.all(); len(fds) > 0 {
			env = append(env, fmt.Sprintf("LISTEN_FDS=%d", len(fds)),
				"LISTEN_FDNAMES="+strings.Join(names, ":"))
			files = append(slices.Clip(files), fds...)
			// LISTEN_PID is not known before the fork, so a shell sets it.
			args = append([]string{"sh", "-c", `export LISTEN_PID=$$; exec "$0" "$@"`, path},
				args[1:]...)
			path = "/bin/sh"
		}
	}
	sys := &syscall.SysProcAttr{Setpgid: true}
	if c.Foreground {
		sys.Foreground, sys.Ctty = true, int(c.files[0])
	}
	pid, err := syscall.ForkExec(path, args,
		&syscall.ProcAttr{Dir: "/", Env: env, Files: files, Sys: sys})
	if err != nil {
		return fmt.Errorf("failed to start %s: %w", c.Args[0], err)
	}
	c.pid = pid
	s.sendEvent(event{ID: c.ID, What: started, PID: pid})
	return nil
}

// listenNotify creates the child's sd_notify(3) socket, unless it exists already, and returns its
// path.
func (s *supervisor) listenNotify(c *child) (string, error) {
	path := fmt.Sprintf("/run/lab/notify-%d", c.ID)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	u, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		return "", err
	}
	c.closers = append(c.closers, func() { u.Close(); os.Remove(path) })
	go func() {
		buf, oob := make([]byte, 4096), make([]byte, 4096)
		for {
			n, on, _, _, err := u.ReadMsgUnix(buf, oob)
			if err != nil {
				return
			}
			s.mu.Lock()
			if s.store.handle(string(buf[:n]), oob[:on]) {
				s.sendEvent(event{ID: c.ID, What: ready})
			}
			s.mu.Unlock()
		}
	}()
	return path, nil
}

func (s *supervisor) reap() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		var st unix.WaitStatus
		pid, err := unix.Wait4(-1, &st, unix.WNOHANG, nil)
		if err == unix.EINTR {
			continue
		}
		if err != nil || pid <= 0 {
			return
		}
		for _, c := range s.procs {
			if c.pid == pid {
				s.handleExit(c, st)
				break
			}
		}
	}
}

func (s *supervisor) handleExit(c *child, st unix.WaitStatus) {
	c.pid = 0
	if c.Restart > 0 && !c.final {
		time.AfterFunc(c.Restart, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			if s.procs[c.ID] != c {
				return
			}
			if err := s.startChild(c); err != nil {
				s.remove(c, event{ID: c.ID, What: failed, Err: err.Error()})
			}
		})
		return
	}
	e := event{ID: c.ID, What: exited, Code: st.ExitStatus()}
	if st.Signaled() {
		e.Code, e.Signal = 128+int(st.Signal()), st.Signal()
	}
	s.remove(c, e)
}

func (s *supervisor) remove(c *child, e event) {
	delete(s.procs, c.ID)
	for _, f := range c.closers {
		f()
	}
	s.sendEvent(e)
}
