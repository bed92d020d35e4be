//go:build linux

package fleet

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
)

// perNetwork is the number of lightweight workers that have a lease in each network.
const perNetwork = 50

// Workers is a heddle-workers process, whose lightweight workers use only the managers' protocol.
type Workers struct {
	in, out *os.File
	lines   *bufio.Scanner
	changes int
}

// StartWorkers starts n lightweight workers on the first host that is not a member. The caller must
// close them.
func (f *Fleet) StartWorkers(ctx context.Context, n int) (*Workers, error) {
	var networks, managers []string
	for i := 0; i < n; i += perNetwork {
		name := fmt.Sprint("light", len(networks))
		if _, err := createNetwork(ctx, f.Host(1), name, fmt.Sprintf("10.%d.0.0/16", 200+len(networks))); err != nil {
			return nil, err
		}
		networks = append(networks, name)
	}
	for _, h := range f.members[:Managers] {
		managers = append(managers, h.Addr().String()+":5377")
	}
	stdin, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stdin.Close()
	out, stdout, err := os.Pipe()
	if err != nil {
		in.Close()
		return nil, err
	}
	defer stdout.Close()
	w := &Workers{in: in, out: out, lines: bufio.NewScanner(out)}
	_, err = f.Hosts()[len(f.members)].Start(lab.Command{
		Args: []string{
			"heddle-workers", "-count", fmt.Sprint(n), "-token", f.token,
			"-managers", strings.Join(managers, ","), "-networks", strings.Join(networks, ","),
		},
		Stdin: stdin, Stdout: stdout, Stderr: stdout,
	})
	if err != nil {
		w.Close()
		return nil, err
	}
	return w, nil
}

// Close ends the process.
func (w *Workers) Close() {
	w.in.Close()
	w.out.Close()
}

// AwaitJoins waits until all workers have joined and hold a lease.
func (w *Workers) AwaitJoins(ctx context.Context) error { return w.expect(ctx, "joined") }

// AwaitConvergence waits until every worker's stream has delivered its lease and all nodes. Call it
// after AwaitJoins.
func (w *Workers) AwaitConvergence(ctx context.Context) error { return w.expect(ctx, "converged") }

// Change creates a network through a manager, and waits until all workers have received it.
func (w *Workers) Change(ctx context.Context, manager *lab.Host) error {
	var id string
	err := poll(ctx, func() (err error) { // there may be no leader yet
		w.changes++
		id, err = createNetwork(ctx, manager, fmt.Sprint("change", w.changes))
		return err
	})
	if err != nil {
		return err
	}
	if _, err := fmt.Fprintln(w.in, id); err != nil {
		return err
	}
	return w.expect(ctx, "received")
}

// expect returns an error unless the next line of output is want.
func (w *Workers) expect(ctx context.Context, want string) error {
	defer context.AfterFunc(ctx, func() { _ = w.out.SetReadDeadline(time.Now()) })()
	if !w.lines.Scan() {
		return fmt.Errorf("heddle-workers did not print %q: %w", want, cmp.Or(ctx.Err(), io.EOF))
	}
	if got := w.lines.Text(); got != want {
		return fmt.Errorf("heddle-workers printed %q instead of %q", got, want)
	}
	return nil
}
