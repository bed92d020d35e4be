//go:build linux

// Package oracle checks invariants that apply to every scenario. It observes the hosts' kernel
// state, notifications and traffic with iproute2, nft and its own sockets, independently of
// heddle's code.
package oracle

import (
	"context"
	"os"
	"regexp"

	"github.com/heddle-net/heddle/e2e/lab"
)

// backgroundProcess is a background process on a host, with its captured output.
type backgroundProcess struct {
	h   *lab.Host
	p   *lab.Process
	out *os.File
}

func startBackground(h *lab.Host, args ...string) (*backgroundProcess, error) {
	out, err := os.CreateTemp("", "oracle")
	if err != nil {
		return nil, err
	}
	os.Remove(out.Name())
	p, err := h.Start(lab.Command{Args: args, Stdout: out, Stderr: out})
	if err != nil {
		out.Close()
		return nil, err
	}
	return &backgroundProcess{h, p, out}, nil
}

// output returns what the process has printed so far.
func (w *backgroundProcess) output() string {
	st, err := w.out.Stat()
	if err != nil {
		return ""
	}
	b := make([]byte, st.Size())
	n, _ := w.out.ReadAt(b, 0)
	return string(b[:n])
}

// stop stops the process with SIGINT and returns its output.
func (w *backgroundProcess) stop(ctx context.Context) (string, error) {
	defer w.out.Close()
	if err := w.p.Signal(2); err != nil {
		return "", err
	}
	err := w.p.Wait(ctx)
	if ctx.Err() != nil {
		_ = w.p.Kill()
		return "", err
	}
	return w.output(), nil // monitors do not exit cleanly, so err is ignored
}

// inNetns returns a command line that runs args in a named namespace, or in the host's if ns is
// empty.
func inNetns(ns string, args ...string) []string {
	if ns == "" {
		return args
	}
	return append([]string{"ip", "netns", "exec", ns}, args...)
}

var ownNamespace = regexp.MustCompile(`^heddle-([0-9a-f]{12}|wg|dev|dev-[0-9a-f]{12})$`)

// heddleNamespaces returns the names of heddle's network namespaces on a host.
func heddleNamespaces(h *lab.Host) (names []string, err error) {
	files, err := os.ReadDir(h.Path("/run/netns"))
	for _, f := range files {
		if ownNamespace.MatchString(f.Name()) {
			names = append(names, f.Name())
		}
	}
	return names, err
}
