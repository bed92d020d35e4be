//go:build linux

package vm

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	agentArg = "heddle-vm-agent" // argv[1] of the agent
	portName = "heddle.agent"    // the serial port between the lab and the agent
)

// A request asks the agent to start a command or to signal one. A response reports a command's
// exit, or, with ID 0, that the agent has started. Both are sent as JSON lines.
type (
	request struct {
		ID     int
		Args   []string
		Signal unix.Signal // to the command's process group
	}
	response struct {
		ID       int
		Out, Err []byte
		Code     int    // exit code, or 128 plus the signal number, as in a shell
		Failed   string // why the command could not be started
		Boot     string // the kernel's boot_id, if ID is 0
	}
)

// Main runs the agent or a container's first process if the program was started as one, and then
// does not return.
func Main() {
	switch {
	case len(os.Args) == 2 && os.Args[1] == agentArg:
		fmt.Fprintln(os.Stderr, serve())
	case len(os.Args) == 4 && os.Args[1] == initArg:
		fmt.Fprintln(os.Stderr, execSystemd(os.Args[2], os.Args[3]))
	default:
		return
	}
	os.Exit(1)
}

// serve handles requests until an error occurs.
func serve() error {
	port, err := openPort()
	if err != nil {
		return err
	}
	boot, err := os.ReadFile(bootIDFile)
	if err != nil {
		return err
	}
	a := &agent{port: port, running: map[int]int{}}
	fmt.Fprintln(port) // terminates any partial line from a previous agent
	a.respond(response{Boot: strings.TrimSpace(string(boot))})
	lines := bufio.NewReader(port)
	for {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return err
		}
		var r request
		if json.Unmarshal(line, &r) == nil { // skip the rest of a line sent to a previous agent
			a.handle(r)
		}
	}
}

// openPort opens the serial port by its name, which the kernel knows before udev runs. In a
// container, it connects to the lab's socket instead.
func openPort() (io.ReadWriter, error) {
	if _, err := os.Stat(agentSocket); err == nil {
		return net.Dial("unix", agentSocket)
	}

	names, err := filepath.Glob("/sys/class/virtio-ports/*/name")
	if err != nil {
		return nil, err
	}
	for _, f := range names {
		if b, err := os.ReadFile(f); err == nil && strings.TrimSpace(string(b)) == portName {
			return os.OpenFile("/dev/"+filepath.Base(filepath.Dir(f)), os.O_RDWR, 0)
		}
	}
	return nil, errors.New("the agent's serial port was not found")
}

type agent struct {
	mu      sync.Mutex // guards the fields below
	port    io.Writer
	running map[int]int // PIDs by request ID
}

func (a *agent) respond(v response) {
	b, err := json.Marshal(v)
	if err != nil {
		b = fmt.Appendf(nil, `{"ID":%d,"Failed":%q}`, v.ID, err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	_, _ = a.port.Write(append(b, '\n'))
}

func (a *agent) handle(r request) {
	if len(r.Args) == 0 {
		a.mu.Lock()
		defer a.mu.Unlock()
		if pid := a.running[r.ID]; pid != 0 {
			_ = unix.Kill(-pid, r.Signal)
		}
		return
	}
	var out, errs bytes.Buffer
	cmd := exec.Command(r.Args[0], r.Args[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Dir = &out, &errs, "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		a.respond(response{ID: r.ID, Failed: err.Error()})
		return
	}
	a.mu.Lock()
	a.running[r.ID] = cmd.Process.Pid
	a.mu.Unlock()
	go func() {
		err := cmd.Wait()
		a.mu.Lock()
		delete(a.running, r.ID)
		a.mu.Unlock()
		v := response{ID: r.ID, Out: out.Bytes(), Err: errs.Bytes()}
		if e, ok := errors.AsType[*exec.ExitError](err); ok {
			st := e.Sys().(syscall.WaitStatus)
			if v.Code = st.ExitStatus(); st.Signaled() {
				v.Code = 128 + int(st.Signal())
			}
		} else if err != nil {
			v.Failed = err.Error()
		}
		a.respond(v)
	}()
}
