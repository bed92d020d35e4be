// Package probe runs health checks from inside a network namespace.
package probe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/shortage"
)

// TCP returns nil if a connection from the namespace to at is accepted before ctx is done. The zero
// NS is the caller's namespace.
func TCP(ctx context.Context, ns datapath.NS, at netip.AddrPort) error {
	c, err := dial(ctx, ns, at)
	if err != nil {
		return err
	}
	return c.Close()
}

// maxHeader limits a response header, in bytes. The body is not read.
const maxHeader = 64 << 10

// HTTP returns nil if a GET of path, which may include a query, gets a status from 200 to 399
// before ctx is done. Redirects are not followed.
func HTTP(ctx context.Context, ns datapath.NS, at netip.AddrPort, path string) error {
	return get(ctx, ns, at, path, "")
}

// proxyLocalHeader is a PROXY protocol version 2 header: the signature, the LOCAL command, and no
// addresses.
const proxyLocalHeader = "\r\n\r\n\x00\r\nQUIT\n" + "\x20" + "\x00\x00\x00"

// ProxiedHTTP is like HTTP, but first sends a PROXY protocol version 2 header with the LOCAL
// command (HAProxy's proxy-protocol.txt, section 2.2).
func ProxiedHTTP(ctx context.Context, ns datapath.NS, at netip.AddrPort, path string) error {
	return get(ctx, ns, at, path, proxyLocalHeader)
}

func get(ctx context.Context, ns datapath.NS, at netip.AddrPort, path, preamble string) error {
	u, err := url.Parse("http://" + at.String() + path)
	if err != nil {
		return fmt.Errorf("invalid path %q: %w", path, err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return err
	}
	req.Header.Set("User-Agent", "heddle")

	// The transport would abandon a dial that times out, and with it the cause.
	conn, err := dial(ctx, ns, at)
	if err != nil && ctx.Err() != nil && !shortage.PreventedCheck(err) {
		return errTimeout
	}
	if err != nil {
		return err
	}
	defer conn.Close()
	if preamble != "" {
		_, _ = conn.Write([]byte(preamble)) // if this write fails, so does the request
	}

	transport := &http.Transport{
		DialContext:            func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		DisableKeepAlives:      true,
		DisableCompression:     true,
		MaxResponseHeaderBytes: maxHeader,
	}
	defer transport.CloseIdleConnections()
	resp, err := transport.RoundTrip(req)
	if err != nil {
		if ctx.Err() != nil {
			err = errTimeout
		}
		return err
	}
	defer resp.Body.Close()

	if resp.StatusCode < 200 || resp.StatusCode > 399 {
		return fmt.Errorf("GET %s: %s", path, resp.Status)
	}
	return nil
}

// inNamespace runs fn on a thread in the namespace.
func inNamespace(ns datapath.NS, fn func() error) error {
	if ns.Path == "" {
		return fn()
	}
	f, err := netns.Open(ns.Path, ns.Inode)
	if err != nil {
		return err
	}
	defer f.Close()
	return netns.Do(f, fn)
}

const (
	shell         = "/bin/sh"
	tailSize      = 256                    // bytes of a command's output that are kept
	outputTimeout = 200 * time.Millisecond // how long to wait for output after the command exits
)

// Command returns nil if a shell command run in the namespace exits with status 0 before ctx is
// done. On timeout its whole process group is killed. The command runs as the caller's user, sees
// the host's files, and inherits only PATH from the environment. The error includes the end of its
// output.
func Command(ctx context.Context, ns datapath.NS, line string) error {
	var out tail
	cmd := exec.CommandContext(ctx, shell, "-c", line)
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	// Pdeathsig fires when the starting thread exits, so that thread waits for the command.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: unix.SIGKILL}
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
	cmd.WaitDelay = outputTimeout

	err := inNamespace(ns, cmd.Run)
	switch {
	case cmd.ProcessState == nil, err == nil:
		return err
	case ctx.Err() != nil:
		return out.errorWith("timed out")
	case errors.Is(err, exec.ErrWaitDelay): // a background child still holds the output pipe
		return nil
	}
	return out.errorWith(err.Error())
}

// tail keeps the end of what is written to it.
type tail []byte

func (t *tail) Write(b []byte) (int, error) {
	all := append(*t, b[max(0, len(b)-tailSize):]...)
	*t = all[max(0, len(all)-tailSize):]
	return len(b), nil
}

// errorWith returns an error with the captured output appended to why.
func (t *tail) errorWith(why string) error {
	if len(*t) == 0 {
		return errors.New(why)
	}
	return fmt.Errorf("%s: %s", why, *t)
}
