package sshdial

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Greeting is the line that `heddle dial-stdio` prints once it has connected to the daemon.
// Anything before it is output from the remote shell.
const Greeting = "heddle dial-stdio 1"

const (
	maxBannerSize = 64 << 10        // bytes to skip while looking for the greeting
	exitTimeout   = 2 * time.Second // how long ssh may take to exit before it is killed
)

// Dial starts ssh and returns once it is connected to the remote daemon. If quiet is set, ssh does
// not prompt for passwords or host keys, its messages are not shown, and sudo is not used. Closing the connection ends ssh.
func (h Host) Dial(ctx context.Context, quiet bool) (net.Conn, error) {
	if quiet {
		ctx = WithLoginMessages(WithSudo(ctx, nil), nil)
	}
	return h.dial(ctx, nil, h.arguments(quiet, "dial-stdio"))
}

// DialRollout is like Dial, but connects to the remote end of `heddle rollout`.
func (h Host) DialRollout(ctx context.Context) (net.Conn, error) {
	// Ctrl-C and a hangup also reach ssh, which the rollout still needs in order to clean up. In another
	// process group, ssh could not prompt for a password.
	var wrapper []string
	if runtime.GOOS != "windows" {
		wrapper = []string{"/bin/sh", "-c", `trap '' HUP INT TERM; exec "$@"`, "sh"}
	}
	return h.dial(ctx, wrapper, h.arguments(false, "rollout --stdio"))
}

func (h Host) dial(ctx context.Context, wrapper, args []string) (net.Conn, error) {
	sshPath, err := exec.LookPath("ssh")
	if err != nil {
		return nil, overlay.Errorf(overlay.Unsupported,
			"cannot connect to %s without ssh; install the OpenSSH client: %w", h, err)
	}

	command := slices.Concat(wrapper, []string{sshPath}, args)
	sshCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	c := &conn{host: h, cancel: cancel, cmd: exec.CommandContext(sshCtx, command[0], command[1:]...)}
	if show, _ := ctx.Value(messagesKey{}).(func(Host, string)); show != nil {
		c.stderr.Show = func(line string) { show(h, line) }
	}
	if err := c.start(); err != nil {
		cancel()
		return nil, overlay.Errorf(overlay.Unavailable, "failed to start ssh: %w", err)
	}

	// ssh does not read its stdin while it connects, so it must be killed.
	stop := context.AfterFunc(ctx, func() { _ = c.cmd.Process.Kill() })
	defer stop()
	if err := c.awaitGreeting(ctx); err != nil {
		c.Close()
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, err
	}
	return c, nil
}

// Arguments returns the arguments for ssh that come before a command.
func (h Host) Arguments(options ...string) []string {
	// Like scp, override the settings that are meant for a login and would stop a command.
	args := append([]string{"-T", "-o", "RemoteCommand=none", "-o", "ClearAllForwardings=yes", "-o", "ConnectTimeout=30"}, options...)
	if h.Port != "" {
		args = append(args, "-p", h.Port)
	}
	return append(args, "--", h.SSH)
}

// arguments returns the command-line arguments for ssh.
func (h Host) arguments(quiet bool, subcommand string) []string {
	var options []string
	if quiet {
		options = []string{"-o", "BatchMode=yes"}
	}

	args := append(h.Arguments(options...), "heddle")
	if h.Socket != "" { // quoted for the remote shell
		args = append(args, "--socket", "'"+strings.ReplaceAll(h.Socket, "'", `'\''`)+"'")
	}
	return append(args, subcommand)
}

// conn is a connection through ssh. It implements net.Conn but does not support deadlines.
type conn struct {
	host   Host
	cmd    *exec.Cmd
	stderr Stderr // from ssh and the remote command; complete only after wait
	stdin  io.WriteCloser
	stdout *bufio.Reader
	cancel func()       // makes ssh exit
	wait   func() error // waits for ssh to exit

	wasOfferedSudo, usesSudo, canMultiplex bool
}

// start starts ssh with pipes for its stdin and stdout.
func (c *conn) start() (err error) {
	c.cmd.Stderr = &c.stderr
	c.cmd.WaitDelay = exitTimeout
	if c.stdin, err = c.cmd.StdinPipe(); err != nil {
		return err
	}
	stdout, err := c.cmd.StdoutPipe()
	if err != nil {
		return err
	}
	c.stdout = bufio.NewReader(stdout)
	c.cmd.Cancel = c.stdin.Close // EOF on stdin ends both sides

	c.wait = sync.OnceValue(c.cmd.Wait)
	return c.cmd.Start()
}

// awaitGreeting returns once the remote end accepts requests.
func (c *conn) awaitGreeting(ctx context.Context) error {
	message, err := c.awaitMessage(sudoOffer, Greeting)
	c.stderr.EndLogin()
	c.wasOfferedSudo = message == sudoOffer
	if sudo, _ := ctx.Value(sudoKey{}).(*Sudo); sudo != nil && c.wasOfferedSudo {
		return c.acceptSudo(ctx, sudo)
	}
	return err
}

// awaitMessage skips the remote shell's output, and returns the first of the messages that ends a line.
func (c *conn) awaitMessage(messages ...string) (string, error) {
	for skipped := 0; skipped < maxBannerSize; {
		line, err := c.stdout.ReadString('\n')
		if err != nil {
			return "", c.failure()
		}
		text := strings.TrimSpace(line)
		for _, message := range messages {
			if strings.HasSuffix(text, message) { // earlier output, as of a LocalCommand, may lack a newline
				c.canMultiplex = strings.HasSuffix(text, multiplexGreeting)
				return message, nil
			}
		}
		skipped += len(line)
	}
	return "", overlay.Errorf(overlay.Unavailable,
		"unexpected output from %s instead of heddle's greeting; check what `ssh %s true` prints",
		c.host, c.host.SSH)
}

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.stdout.Read(b)
	if err == io.EOF && c.wait() != nil {
		err = c.failure()
	}
	return n, err
}

func (c *conn) Write(b []byte) (int, error) { return c.stdin.Write(b) }

func (c *conn) Close() error {
	c.cancel()
	_ = c.wait() // the exit status no longer matters
	return nil
}

func (c *conn) LocalAddr() net.Addr              { return address{c.host} }
func (c *conn) RemoteAddr() net.Addr             { return address{c.host} }
func (c *conn) SetDeadline(time.Time) error      { return errors.ErrUnsupported }
func (c *conn) SetReadDeadline(time.Time) error  { return errors.ErrUnsupported }
func (c *conn) SetWriteDeadline(time.Time) error { return errors.ErrUnsupported }

// address implements net.Addr.
type address struct{ Host }

func (address) Network() string { return "ssh" }

// failure waits for ssh to exit and returns the reason that the connection failed.
func (c *conn) failure() error {
	_ = c.wait() // the exit code is read below
	err := explain(c.host, c.cmd.ProcessState.ExitCode(), c.stderr.String())
	if !c.wasOfferedSudo && strings.Contains(c.stderr.String(), "permission denied on the daemon's socket") {
		return overlay.Errorf(overlay.KindOf(err),
			"%w; sudo was not tried, because the host has an older heddle or a forced command", err)
	}
	return err
}

// Exit codes of ssh(1). Unless ssh itself fails, it exits with the code of the remote command.
const (
	exitSSHFailed = 255
	exitNotFound  = 127
)

// explain turns ssh's exit code and stderr into a one-line error that includes ssh's own message.
func explain(h Host, code int, stderr string) error {
	output := oneLine(stderr)
	_, heddleErr, fromHeddle := strings.Cut("\n"+stderr, "\nheddle: ")

	switch {
	case code == exitSSHFailed && strings.Contains(stderr, "Host key verification failed"):
		return overlay.Errorf(overlay.Denied,
			"cannot verify the host key of %s; if the key is genuine, accept it by running `ssh %s`; ssh reported: %s",
			h, h.SSH, output)
	case code == exitSSHFailed:
		return overlay.Errorf(overlay.Unavailable, "failed to connect to %s: %s%s", h, output, Advice(stderr))
	case code == exitNotFound:
		return overlay.Errorf(overlay.Unavailable,
			"heddle was not found in the PATH on %s; install it there; ssh reported: %s", h, output)
	case strings.Contains(heddleErr, `no verb "dial-stdio"`), strings.Contains(heddleErr, `"rollout"`), strings.Contains(heddleErr, "--stdio"):
		return overlay.TooOld("heddle on " + h.String())
	case fromHeddle:
		return overlay.Errorf(overlay.Unavailable, "%s: %s", h, oneLine(heddleErr))
	}
	return overlay.Errorf(overlay.Unavailable, "the connection to %s was closed: %s", h, output)
}

// Advice returns the end of an error for ssh's message, or "" if there is no known remedy.
func Advice(stderr string) string {
	if strings.Contains(stderr, "Connection refused") {
		return "; check that sshd runs there, or wait 30 seconds if the host limits connections, as `ufw limit` does"
	}
	return ""
}

// oneLine joins the lines of ssh's output and removes the @ frames around its warnings.
func oneLine(stderr string) string {
	var output []string
	for line := range strings.Lines(stderr) {
		if line = strings.Trim(line, "@ \t\r\n"); line != "" {
			output = append(output, line)
		}
	}
	if len(output) == 0 {
		return "no error message"
	}
	return strings.Join(output, "; ")
}
