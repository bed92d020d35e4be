//go:build linux

package vm

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

// bootTimeout allows for a reboot with Docker containers, which can exceed five minutes on a slow machine.
const bootTimeout = 15 * time.Minute

// kernelArgs disables features that are slow under emulation and protect nothing here, and names
// the NIC eth0. With address space randomization, qemu translates a program's code again each time
// that the program starts.
const kernelArgs = "quiet mitigations=off apparmor=0 audit=0 init_on_alloc=0 nokaslr norandmaps " +
	"net.ifnames=0 panic=-1"

// Host is a virtual machine or a container. Its methods are safe for concurrent use, except for
// Boot, Reboot and PowerOff.
type Host struct {
	BootOptions string // added to a virtual machine's kernel command line by the next Boot

	lab         *Lab
	n           int
	memory      int
	qemuOptions []string

	disk      *os.File   // of a virtual machine
	container *container // nil for a virtual machine

	namespace string // network namespace of qemu; guests only
	nics      []NIC  // guests only

	console  tailBuffer
	agent    *agentConn
	exited   chan struct{} // closed when qemu or the container has exited
	kill     func()        // kills it
	leftover error         // what could not be removed after it exited
}

// Name returns the host's name, which the other hosts can resolve.
func (h *Host) Name() string { return fmt.Sprintf("n%d", h.n) }

// Addr returns the host's IPv4 underlay address.
func (h *Host) Addr() netip.Addr { return addr4(h.n).Addr() }

func (h *Host) mac() string { return fmt.Sprintf("52:54:00:77:00:%02x", h.n) }

// addr4 and addr6 return the underlay addresses of host i.
func addr4(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168, 77, byte(i)}), 24)
}

func addr6(i int) netip.Prefix {
	res := netip.MustParseAddr("fd77::").As16()
	res[15] = byte(i)
	return netip.PrefixFrom(netip.AddrFrom16(res), 64)
}

// Boot powers the host on and waits until systemd has finished starting. A failed unit is an error.
// The host must be off.
func (h *Host) Boot(ctx context.Context) error {
	if h.container != nil {
		return h.bootContainer(ctx)
	}

	if err := h.startQemu(); err != nil {
		return fmt.Errorf("failed to power on %s: %w", h.Name(), err)
	}
	return h.waitBooted(ctx, "")
}

// Reboot reboots the host through systemd and waits as Boot does.
func (h *Host) Reboot(ctx context.Context) error {
	if h.container != nil {
		return h.rebootContainer(ctx)
	}

	before, _, _ := h.agent.state()
	if err := h.Run(ctx, "systemctl", "reboot"); err != nil && !errors.Is(err, errRebooted) {
		return err
	}
	return h.waitBooted(ctx, before)
}

// waitBooted waits until the boot ID differs from before and systemd has finished starting.
func (h *Host) waitBooted(ctx context.Context, before string) error {
	ctx, cancel := context.WithTimeout(ctx, bootTimeout)
	defer cancel()
	for {
		boot, changed, down := h.agent.state()
		if down != nil {
			return fmt.Errorf("%s did not boot: %w; console output:\n%s", h.Name(), down,
				h.Console())
		}
		if boot != before {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("%s did not boot: %w; console output:\n%s", h.Name(), ctx.Err(),
				h.Console())
		}
	}
	state, err := h.Output(ctx, "systemctl", "is-system-running", "--wait")
	if err == nil {
		return nil
	}
	failed, _ := h.Output(ctx, "systemctl", "--failed", "--no-legend")
	return fmt.Errorf("%s has booted and is %s: %s", h.Name(), strings.TrimSpace(state), failed)
}

func (h *Host) startQemu() error {
	agent, agentChild, err := socketPair(unix.SOCK_STREAM)
	if err != nil {
		return err
	}
	defer agentChild.Close()
	nic, removePort, err := h.lab.sw.addPort()
	if err != nil {
		agent.Close()
		return err
	}
	defer nic.Close()

	release := func() { removePort(); agent.Close() }
	if err := h.start(h.qemu(h.disk, agentChild, nic), release); err != nil {
		release()
		return err
	}
	h.agent = newAgentConn(agent)
	return nil
}

// start starts the host's process, and calls release after it has exited. It uses a thread that
// lives as long as the process does, because the kernel sends the parent-death signal when the
// thread that created the child exits.
func (h *Host) start(cmd *exec.Cmd, release func()) error {
	cmd.Stdout, cmd.Stderr = &h.console, &h.console
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = unix.SIGKILL
	cmd.SysProcAttr.Setpgid = true // keep the terminal's Ctrl-C away from the host

	started, exited := make(chan error), make(chan struct{})
	go func() {
		defer close(exited)
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			h.lab.cpu.Add(cmd.Process)
			_ = cmd.Wait()
			h.lab.cpu.Remove(cmd.ProcessState)
			release()
		}
	}()
	if err := <-started; err != nil {
		return err
	}
	h.exited, h.kill = exited, func() { _ = cmd.Process.Kill() }
	return nil
}

// qemu returns the command for a VM with a disk, a serial port to its agent and a link to the
// switch.
func (h *Host) qemu(disk, agent, nic *os.File) *exec.Cmd {
	image := func(name string) string { return filepath.Join(h.lab.image, name) }
	machine, console := h.lab.kernel.machine()
	options := fmt.Sprintf("console=%s %s %s", console, kernelArgs, h.BootOptions)
	cmd := exec.Command(machine[0], machine[1:]...)
	cmd.Args = append(cmd.Args,
		"-name", h.Name(), "-smp", "1", "-m", fmt.Sprint(h.memory),
		"-nodefaults", "-no-user-config", "-display", "none", "-serial", "stdio",
		"-kernel", image("vmlinux"), "-initrd", image("initrd"), "-append", options,
		"-drive", "if=virtio,format=raw,readonly=on,file="+image("root.ext4"),
		"-drive", "if=virtio,format=raw,cache=unsafe,file=/proc/self/fd/3",
		"-device", "virtio-serial-pci", "-chardev", "socket,id=agent,fd=4", "-device",
		"virtserialport,chardev=agent,name="+portName,
		"-device", "virtio-rng-pci")
	cmd.Args = append(cmd.Args, h.nicArgs()...)
	cmd.Args = append(cmd.Args, h.qemuOptions...)
	cmd.Args = append(cmd.Args, "-accel", "tcg") // QEMU uses the first, which may be among the options
	if h.namespace != "" {
		cmd = exec.Command("nsenter", append([]string{"--net=" + h.namespace}, cmd.Args...)...)
	}
	cmd.ExtraFiles = []*os.File{disk, agent, nic}
	return cmd
}

// PowerOff powers the host off abruptly. A virtual machine loses data that it has not written to
// disk.
func (h *Host) PowerOff() error {
	if h.kill != nil {
		h.lab.cpu.Sample()
		h.kill()
		<-h.exited
		h.kill = nil
	}
	return h.leftover
}

// Process is a command that runs in a host.
type Process struct {
	host   *Host
	agent  *agentConn
	id     int
	args   []string
	result <-chan result
}

// Start starts a command without waiting for it to exit.
func (h *Host) Start(args ...string) (*Process, error) {
	id, end, err := h.agent.start(args)
	if err != nil {
		return nil, fmt.Errorf("%s: %s: %w", h.Name(), strings.Join(args, " "), err)
	}
	return &Process{host: h, agent: h.agent, id: id, args: args, result: end}, nil
}

// Signal sends a signal to the process group.
func (p *Process) Signal(s unix.Signal) error { return p.agent.signal(p.id, s) }

// Wait waits for the command to exit and returns its standard output. A nonzero exit code is
// returned as a *lab.ExitError, with the standard error. The command is killed when ctx is done.
// Wait may be called only once.
func (p *Process) Wait(ctx context.Context) (string, error) {
	var res result
	select {
	case res = <-p.result:
	case <-ctx.Done():
		_ = p.Signal(unix.SIGKILL)
		return "", fmt.Errorf("%s: %s: %w", p.host.Name(), strings.Join(p.args, " "), ctx.Err())
	}
	if res.Failed != "" {
		res.err = errors.New(res.Failed)
	}
	if res.err != nil {
		return "", fmt.Errorf("%s: %s: %w", p.host.Name(), strings.Join(p.args, " "), res.err)
	}
	if res.Code != 0 {
		return string(res.Out), &lab.ExitError{
			Host: p.host.Name(), Args: p.args, Code: res.Code, Stderr: string(res.Err),
		}
	}
	return string(res.Out), nil
}

// Output runs a command in the host and returns the result of Process.Wait.
func (h *Host) Output(ctx context.Context, args ...string) (string, error) {
	p, err := h.Start(args...)
	if err != nil {
		return "", err
	}
	return p.Wait(ctx)
}

// Run is like Output, but discards the output.
func (h *Host) Run(ctx context.Context, args ...string) error {
	_, err := h.Output(ctx, args...)
	return err
}

// Console returns the most recent output of the host's kernel and qemu.
func (h *Host) Console() string { return h.console.String() }

// tailBuffer keeps the last bytes written to it.
type tailBuffer struct {
	mu   sync.Mutex
	text []byte
}

const tailSize = 32 << 10

func (s *tailBuffer) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.text = append(s.text, b...)
	s.text = s.text[max(0, len(s.text)-tailSize):]
	return len(b), nil
}

func (s *tailBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.TrimSpace(string(s.text))
}
