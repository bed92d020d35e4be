package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

var (
	// A URL may have more characters, but here a comma is a wrong separator, and a socket's path would be ignored.
	targetCharacters = regexp.MustCompile(`^[\w.@:[\]-]+$`)
	// known_hosts writes an IPv4 address with a port this way, which a URL must not.
	bracketedIPv4 = regexp.MustCompile(`\[([\d.]+)\]`)
)

// sshHost returns the zero value for an invalid target.
func sshHost(target string) sshdial.Host {
	h, err := sshdial.ParseName("HOSTS", bracketedIPv4.ReplaceAllString(target, "$1"))
	if err != nil || !targetCharacters.MatchString(target) {
		return sshdial.Host{}
	}
	return h
}

func checkTargets(targets []string) error {
	if len(targets) == 0 {
		return errors.New(`no hosts given; run make cluster HOSTS="n1 n2 n3"`)
	}
	for _, target := range targets {
		if sshHost(target).SSH == "" {
			return fmt.Errorf("invalid host %q; use [USER@]HOST[:PORT], separate hosts with spaces, and put ssh's options in ~/.ssh/config", target)
		}
	}
	return nil
}

const (
	exitSSHFailed = 255 // otherwise, ssh exits with the code of the remote command
	exitTimeout   = 2 * time.Second
)

// connections keeps one SSH connection to each host, because `ufw limit ssh` rejects the sixth in
// 30 seconds, and each one may need a password or a security key.
type connections struct {
	out       io.Writer // for the scripts' progress
	messages  io.Writer // for those of a login that waits
	ask       func(ctx context.Context, prompt string) (string, error)
	passwords sshdial.Passwords

	mu      sync.Mutex // also keeps two prompts apart
	dir     string     // of the control sockets
	sockets int
	open    map[string]*connection
}

// connection is an ssh process whose connection the commands share. It is a child that ends with its stdin,
// not a ControlPersist daemon, so it cannot outlive this process.
type connection struct {
	options []string // with which another ssh uses it
	stop    func()
	done    chan struct{}
}

// to returns the connection to a host, and reopens one that was lost.
func (cs *connections) to(ctx context.Context, target string) (*connection, error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c := cs.open[target]; c != nil && c.isOpen() {
		return c, nil
	}

	if cs.dir == "" {
		// A socket's path is limited to 104 bytes on macOS, whose TMPDIR takes half of them.
		dir, err := os.MkdirTemp("/tmp", "heddle-ssh-")
		if err != nil {
			return nil, fmt.Errorf("failed to create a directory for ssh's control sockets: %w", err)
		}
		cs.dir, cs.open = dir, map[string]*connection{}
	}
	cs.sockets++
	c, err := cs.connect(ctx, target, filepath.Join(cs.dir, strconv.Itoa(cs.sockets)))
	if err == nil {
		cs.open[target] = c
	}
	return c, err
}

func (cs *connections) close() {
	for _, c := range cs.open {
		c.stop()
	}
	for _, c := range cs.open {
		<-c.done
	}
	os.RemoveAll(cs.dir)
}

// connect logs in, unless the user's own master connection to the host is running.
func (cs *connections) connect(ctx context.Context, target, socket string) (*connection, error) {
	c := &connection{done: make(chan struct{})}
	if exec.CommandContext(ctx, "ssh", append([]string{"-O", "check"}, sshArguments(target)...)...).Run() == nil {
		c.stop = func() {}
		close(c.done) // it may expire, so the next command looks for it again
		return c, nil
	}

	// The master opens no session, because sshd may allow only one at a time.
	c.options = []string{"-S", socket}
	args := append([]string{
		"-N", "-S", socket, "-oControlMaster=yes", "-oControlPersist=no", "-oPermitLocalCommand=yes", "-oLocalCommand=echo " + outputMark,
	}, sshArguments(target)...)

	// Ctrl-C also reaches ssh and its ProxyJump, which the cleanup still needs. In another process
	// group, they could not prompt.
	const wrapper = `trap '' HUP INT; exec 3<&0; { cat <&3; kill $$; } >/dev/null 2>&1 & exec ssh "$@"`
	lifetime, stop := context.WithCancel(context.Background())
	cmd := exec.CommandContext(lifetime, "sh", append([]string{"-c", wrapper, "sh"}, args...)...)
	stderr := &sshdial.Stderr{Show: func(line string) { fmt.Fprintf(cs.messages, "%s: ssh: %s\n", target, line) }}
	cmd.Stderr, cmd.WaitDelay, c.stop = stderr, exitTimeout, stop
	stdin, stdout, err := pipes(cmd)
	if err == nil {
		cmd.Cancel = stdin.Close
		err = cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("failed to start ssh: %w", err)
	}

	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(syscall.SIGTERM) })()
	_, hasStarted := skipToMark(stdout)
	stderr.EndLogin()
	if !hasStarted {
		return nil, connectionError(explain(cmd.Wait(), stderr.String()))
	}
	go func() {
		_ = cmd.Wait() // the next command reconnects, and reports a failure
		close(c.done)
	}()
	return c, nil
}

func (c *connection) isOpen() bool {
	select {
	case <-c.done:
		return false
	default:
		return true
	}
}

// command returns an ssh process that runs words over the connection. Ctrl-C does not reach it, so
// only ctx decides whether it is interrupted.
func (c *connection) command(ctx context.Context, target string, words ...string) *exec.Cmd {
	options := []string{"-oControlMaster=no", "-oBatchMode=yes"}
	cmd := exec.CommandContext(ctx, "ssh", slices.Concat(c.options, options, sshArguments(target), words)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = exitTimeout
	return cmd
}

func pipes(cmd *exec.Cmd) (io.WriteCloser, *bufio.Reader, error) {
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	return stdin, bufio.NewReader(stdout), errors.Join(inErr, outErr)
}

// skipToMark reports whether the script has started. If not, it returns the last line of the login shell or of a
// forced command.
func skipToMark(stdout *bufio.Reader) (last string, hasStarted bool) {
	for {
		line, err := stdout.ReadString('\n')
		if strings.HasSuffix(line, outputMark+"\n") {
			return "", true
		}
		if last = cmp.Or(strings.TrimSpace(line), last); err != nil {
			return last, false
		}
	}
}

// explain replaces an exit status with the process's own message, if it has one.
func explain(err error, stderr string) error {
	if message := strings.TrimSpace(strings.ReplaceAll(stderr, "\r", "")); message != "" {
		return errors.New(message)
	}
	if err == nil {
		return errors.New("the login shell did not run the command")
	}
	return err
}

var errConnection = errors.New("the SSH connection failed")

func connectionError(cause error) error {
	return fmt.Errorf("%w: %w%s", errConnection, cause, sshdial.Advice(cause.Error()))
}

// sshArguments takes a target that checkTargets accepts.
func sshArguments(target string) []string {
	return sshHost(target).Arguments("-oServerAliveInterval=15")
}

// quote makes s one word of a shell command.
func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'"'"'`) + "'" }
