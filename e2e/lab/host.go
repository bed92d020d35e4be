//go:build linux

package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Host is a simulated host. It is safe for concurrent use.
type Host struct {
	lab  *Lab
	n    int
	cmd  *exec.Cmd // the init process
	conn *net.UnixConn
	cfg  setup
	up   chan struct{} // closed when the host is ready or gone
	gone chan struct{} // closed when the init process has exited

	hasSmallDisk atomic.Bool

	mu       sync.Mutex // guards the fields below
	addr     netip.Prefix
	families Families
	router   *Host        // set if the host is behind one
	nat      *translation // set if the host is a router
	fail     error        // why the host is not up
	lastID   int
	procs    map[int]*Process
	daemon   *Process
	heddle   string // overrides the heddle binary in PATH, if set

	clockWrapper []string // see UseClock
}

func newHost(l *Lab, n int, cfg Config) (*Host, error) {
	h := &Host{
		lab: l, n: n, addr: addr4(n), up: make(chan struct{}), gone: make(chan struct{}),
		families: IPv4Only, procs: map[int]*Process{},
	}
	if cfg.IPv6 {
		h.families = DualStack
	}
	dir := filepath.Join(l.dir, h.Name())
	if err := os.MkdirAll(dir+"/data", 0o700); err != nil {
		return nil, err
	}
	hosts := "127.0.0.1 localhost\n::1 localhost\n"
	for i := range cfg.Hosts {
		hosts += fmt.Sprintf("%s n%d\n", addr4(i+1).Addr(), i+1)
	}
	path := Docker().path() + ":" + SystemPath
	if cfg.Bin != "" {
		path = cfg.Bin + ":" + path + ":" + PublicBin
	}
	h.cfg = setup{Name: h.Name(), Data: dir + "/data", Hosts: hosts, Resolver: addr4(254).Addr(), Path: path, Env: cfg.Env}
	h.cfg.Bin, h.cfg.DockerPrefix, h.cfg.InMemory = cfg.Bin, Docker().Prefix, cfg.InMemory
	h.cmd = exec.Command("/proc/self/exe", initArg)
	h.cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWUTS |
			unix.CLONE_NEWIPC,
		Pdeathsig: unix.SIGKILL,
		Setpgid:   true, // keeps the terminal's Ctrl-C from reaching the host
	}
	return h, nil
}

func (h *Host) start() error {
	conn, far, err := controlPair()
	if err != nil {
		return err
	}
	defer far.Close()
	h.conn = conn
	h.cmd.ExtraFiles = []*os.File{far}
	if err := h.cmd.Start(); err != nil {
		return fmt.Errorf("failed to start host %s: %w", h.Name(), err)
	}
	h.lab.cpu.Add(h.cmd.Process)
	go h.listen()
	return send(conn, h.cfg)
}

// haltTimeout is how long an init process may take to kill its host, before it is killed itself.
const haltTimeout = 5 * time.Second

// end kills the host and waits for it to exit. Only the goroutine that started the host may call
// it.
func (h *Host) end() {
	if h.cmd.Process == nil || h.cmd.ProcessState != nil {
		return
	}
	_ = h.conn.CloseWrite() // see supervisor.halt
	stuck := time.AfterFunc(haltTimeout, func() {
		h.lab.cpu.Sample()
		_ = h.cmd.Process.Kill()
	})
	_ = h.cmd.Wait()
	stuck.Stop()
	h.lab.cpu.Remove(h.cmd.ProcessState)
	h.conn.Close()
	<-h.gone
}

// listen handles events until the host exits.
func (h *Host) listen() {
	defer close(h.gone)
	buf := make([]byte, maxPacket)
	for {
		var e event
		if _, err := receive(h.conn, buf, &e); err != nil {
			break
		}
		h.mu.Lock()
		switch p := h.procs[e.ID]; {
		case e.ID == 0:
			if e.What == failed {
				h.fail = setupError(e)
			}
			closeOnce(h.up)
		case p != nil:
			p.handle(e)
			if e.What == exited || e.What == failed {
				delete(h.procs, e.ID)
			}
		}
		h.mu.Unlock()
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.fail == nil {
		h.fail = errors.New("its init process has exited")
	}
	closeOnce(h.up)
	for id, p := range h.procs {
		p.handle(event{ID: id, What: failed, Err: "host " + h.Name() + " is gone"})
	}
	clear(h.procs)
}

// setupError is the event of a host that failed to set itself up.
type setupError event

func (e setupError) Error() string        { return e.Err }
func (e setupError) Is(target error) bool { return e.Denied && target == os.ErrPermission }

func closeOnce(c chan struct{}) {
	select {
	case <-c:
	default:
		close(c)
	}
}

func (h *Host) waitUp(ctx context.Context) error {
	select {
	case <-h.up:
	case <-ctx.Done():
		return fmt.Errorf("failed to wait for host %s: %w", h.Name(), ctx.Err())
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.fail != nil {
		return fmt.Errorf("host %s: %w", h.Name(), h.fail)
	}
	return nil
}

// Name returns the host name, which the other hosts can resolve.
func (h *Host) Name() string { return fmt.Sprintf("n%d", h.n) }

// Addr returns the host's IPv4 address on the underlay.
func (h *Host) Addr() netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.addr.Addr()
}

// Addr6 returns the host's IPv6 address on the underlay, if Config.IPv6 or SetFamilies enables it.
func (h *Host) Addr6() netip.Addr { return addr6(h.n).Addr() }

// Path returns the path at which this process can access a file of the host.
func (h *Host) Path(file string) string {
	return fmt.Sprintf("/proc/%d/root%s", h.cmd.Process.Pid, file)
}

func (h *Host) port() string   { return fmt.Sprintf("p%d", h.n) }
func (h *Host) nsPath() string { return fmt.Sprintf("/proc/%d/ns/net", h.cmd.Process.Pid) }

// ip runs a batch of ip(8) commands in the host's network namespace.
func (h *Host) ip(lines string) error {
	f, err := os.Open(h.nsPath())
	if err != nil {
		return err
	}
	defer f.Close()
	return ipBatch(f, lines)
}

// Install makes file the heddle binary for processes that the host starts from now on.
func (h *Host) Install(file string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.heddle = file
}

// clientCommands are frequent, and need nothing of the daemon's binary.
var clientCommands = []string{
	"address", "apply", "attach", "detach", "egress", "endpoint", "events", "flows", "init", "join", "leave",
	"network", "node", "policy", "resolve", "service", "status", "token", "trace",
}

// program substitutes the binary set by Install into a command line. Like an installation, it prefers
// that binary's client, which starts in half the time.
func (h *Host) program(args []string) []string {
	if args[0] != "heddle" {
		return args
	}
	if len(args) > 1 && slices.Contains(clientCommands, args[1]) {
		client := cmp.Or(h.heddle, filepath.SplitList(h.cfg.Path)[0]+"/heddle") + "-client"
		if _, err := os.Stat(client); err == nil {
			return append([]string{client}, args[1:]...)
		}
	}
	return append([]string{cmp.Or(h.heddle, args[0])}, args[1:]...)
}

// Start starts a process in the host without waiting for it to exit.
func (h *Host) Start(c Command) (*Process, error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer null.Close()
	files := []*os.File{c.Stdin, c.Stdout, c.Stderr}
	for i := range files {
		if files[i] == nil {
			files[i] = null
		}
	}
	h.mu.Lock()
	h.lastID++
	p := newProcess(h, h.lastID, c)
	args := h.program(c.Args)
	err = h.fail
	if err == nil {
		h.procs[p.id] = p
	}
	h.mu.Unlock()
	if err != nil {
		return nil, fmt.Errorf("host %s: %w", h.Name(), err)
	}
	err = send(h.conn,
		request{
			ID: p.id, Args: args, Env: c.Env, Notify: c.Notify, Restart: c.Restart, DropFDs: c.dropFDs,
			Foreground: c.Foreground,
		}, files...)
	if err != nil {
		return nil, fmt.Errorf("host %s: %w", h.Name(), err)
	}
	<-p.started
	if p.PID() == 0 {
		return nil, fmt.Errorf("host %s: %w", h.Name(), p.err)
	}
	return p, nil
}

// Output runs a command in the host and returns its standard output. If the command fails, an
// *ExitError carries the exit code and standard error. Cancelling ctx kills the command's process
// group.
func (h *Host) Output(ctx context.Context, args ...string) (string, error) {
	return h.OutputOf(ctx, Command{Args: args})
}

// Run is like Output but discards the output.
func (h *Host) Run(ctx context.Context, args ...string) error {
	_, err := h.Output(ctx, args...)
	return err
}

// OutputOf is like Output for a Command. It overwrites Stdout and Stderr.
func (h *Host) OutputOf(ctx context.Context, c Command) (string, error) {
	out, err := memFile()
	if err != nil {
		return "", err
	}
	defer out.Close()
	errs, err := memFile()
	if err != nil {
		return "", err
	}
	defer errs.Close()
	c.Stdout, c.Stderr = out, errs
	p, err := h.Start(c)
	if err != nil {
		return "", err
	}
	err = p.Wait(ctx)
	if ctx.Err() != nil {
		p.Kill()
		<-p.Done()
		err = fmt.Errorf("%s: %s: %w", h.Name(), strings.Join(c.Args, " "), ctx.Err())
	}
	if e, ok := errors.AsType[*ExitError](err); ok {
		e.Stderr = content(errs)
	}
	return content(out), err
}

func memFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("lab", unix.MFD_CLOEXEC)
	return os.NewFile(uintptr(fd), "lab"), err
}

func content(f *os.File) string {
	st, err := f.Stat()
	if err != nil {
		return ""
	}
	b := make([]byte, st.Size())
	n, _ := f.ReadAt(b, 0)
	return string(b[:n])
}
