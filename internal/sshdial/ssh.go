package sshdial

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os/exec"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Greeting is the line that `heddle dial-stdio` prints when it has reached the daemon. What the
// far side's shell prints of its own stands before it.
const Greeting = "heddle dial-stdio 1"

const (
	mostNoise = 64 << 10        // bytes before the greeting
	farewell  = 2 * time.Second // until ssh is ended that does not end by itself
)

// Dial runs ssh and returns when the daemon on the far side can be asked. Where quiet, nobody is
// asked for a password or a key. ssh ends when the connection is closed.
func (h Host) Dial(ctx context.Context, quiet bool) (net.Conn, error) {
	program, err := exec.LookPath("ssh")
	if err != nil {
		return nil, overlay.Errorf(overlay.Unsupported,
			"%s needs the program ssh, which is not found here; install OpenSSH's client: %w",
			h, err)
	}
	running, end := context.WithCancel(context.WithoutCancel(ctx))
	c := &conn{host: h, end: end}
	c.cmd = exec.CommandContext(running, program, h.arguments(quiet)...)
	c.cmd.Stderr = &c.said
	c.cmd.WaitDelay = farewell
	var out io.Reader
	if c.in, err = c.cmd.StdinPipe(); err == nil {
		out, err = c.cmd.StdoutPipe()
	}
	if err == nil {
		c.cmd.Cancel = c.in.Close // which ends both sides
		err = c.cmd.Start()
	}
	if err != nil {
		end()
		return nil, overlay.Errorf(overlay.Unavailable, "start ssh: %w", err)
	}
	c.wait = sync.OnceValue(c.cmd.Wait)
	c.out = bufio.NewReader(out)
	// ssh does not look at its stdin while it connects
	stop := context.AfterFunc(ctx, func() { _ = c.cmd.Process.Kill() })
	defer stop()
	if err = c.awaitGreeting(); err == nil {
		return c, nil
	}
	c.Close()
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	return nil, err
}

// arguments are ssh's.
func (h Host) arguments(quiet bool) []string {
	args := []string{"-T", "-o", "ConnectTimeout=30"}
	if quiet {
		args = append(args, "-o", "BatchMode=yes")
	}
	if h.Port != "" {
		args = append(args, "-p", h.Port)
	}
	args = append(args, "--", h.SSH, "heddle")
	if h.Socket != "" { // for the far side's shell
		args = append(args, "--socket", "'"+strings.ReplaceAll(h.Socket, "'", `'\''`)+"'")
	}
	return append(args, "dial-stdio")
}

// conn is a connection through ssh. It implements net.Conn, without deadlines.
type conn struct {
	host Host
	cmd  *exec.Cmd
	said bytes.Buffer // by ssh and the far side on stderr; to be read after wait
	in   io.WriteCloser
	out  *bufio.Reader
	end  func()
	wait func() error // for ssh's end
}

func (c *conn) awaitGreeting() error {
	for read := 0; read < mostNoise; {
		line, err := c.out.ReadString('\n')
		if err != nil {
			return c.failure()
		}
		if strings.TrimSpace(line) == Greeting {
			return nil
		}
		read += len(line)
	}
	return overlay.Errorf(overlay.Unavailable,
		"%s answers with something else than heddle; see what `ssh %s true` prints", c.host,
		c.host.SSH)
}

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.out.Read(b)
	if err == io.EOF && c.wait() != nil {
		err = c.failure()
	}
	return n, err
}

func (c *conn) Write(b []byte) (int, error) { return c.in.Write(b) }

func (c *conn) Close() error {
	c.end()
	_ = c.wait() // how it ends does not matter any more
	return nil
}

func (c *conn) LocalAddr() net.Addr              { return address{c.host} }
func (c *conn) RemoteAddr() net.Addr             { return address{c.host} }
func (c *conn) SetDeadline(time.Time) error      { return errors.ErrUnsupported }
func (c *conn) SetReadDeadline(time.Time) error  { return errors.ErrUnsupported }
func (c *conn) SetWriteDeadline(time.Time) error { return errors.ErrUnsupported }

type address struct{ Host }

func (address) Network() string { return "ssh" }

// failure waits for ssh's end and says why there is no connection.
func (c *conn) failure() error {
	_ = c.wait() // its exit code is read below
	return explain(c.host, c.cmd.ProcessState.ExitCode(), c.said.String())
}

// Exit codes of ssh(1), which else ends with that of the command on the far side.
const (
	sshFailed = 255
	notFound  = 127
)

// explain makes a sentence of how ssh ended, and keeps its own words.
func explain(h Host, code int, said string) error {
	words := sentence(said)
	_, own, ours := strings.Cut("\n"+said, "\nheddle: ")
	switch {
	case code == sshFailed && strings.Contains(said, "Host key verification failed"):
		return overlay.Errorf(overlay.Denied, "ssh does not know the key by which %s answers; if it is the host's, take it over by `ssh %s`; ssh says: %s", h, h.SSH, words)
	case code == sshFailed:
		return overlay.Errorf(overlay.Unavailable, "ssh does not get to %s: %s", h, words)
	case code == notFound:
		return overlay.Errorf(overlay.Unavailable, "%s has no heddle in the PATH of its ssh; install it there; ssh says: %s", h, words)
	case strings.Contains(own, `no verb "dial-stdio"`):
		return overlay.Errorf(overlay.Unsupported,
			"the heddle of %s can't be asked from elsewhere yet; upgrade it there", h)
	case ours:
		return overlay.Errorf(overlay.Unavailable, "%s: %s", h, sentence(own))
	}
	return overlay.Errorf(overlay.Unavailable, "the connection to %s ended: %s", h, words)
}

// sentence puts lines into one, without the frames that ssh draws.
func sentence(said string) string {
	var words []string
	for line := range strings.Lines(said) {
		if line = strings.Trim(line, "@ \t\r\n"); line != "" {
			words = append(words, line)
		}
	}
	if len(words) == 0 {
		return "it said nothing"
	}
	return strings.Join(words, "; ")
}
