//go:build linux

package harness

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Doctor runs heddle doctor on a host and checks that the exit code matches the findings.
func (env Env) Doctor(h *lab.Host) (d cluster.Diagnosis) {
	env.T.Helper()
	out, err := h.Output(env.T.Context(), "heddle", "doctor", "--format", "json")
	if jerr := json.Unmarshal([]byte(out), &d); jerr != nil {
		env.T.Fatalf("%v, %v: %q", err, jerr, out)
	}
	code := 0
	if e, ok := errors.AsType[*lab.ExitError](err); ok {
		code = e.Code
	}
	bad := slices.ContainsFunc(d.Findings, func(f cluster.Finding) bool { return f.Verdict == "problem" })
	if want := map[bool]int{true: 1, false: 0}[bad]; code != want {
		env.T.Errorf("%s: the exit code is %d, want %d", h.Name(), code, want)
	}
	return d
}

// AwaitHealthy waits until doctor reports no problem, warning, suggestion or drift.
func (env Env) AwaitHealthy(h *lab.Host, when string) {
	env.T.Helper()
	env.AwaitHealthyWithin(SlowTimeout, h, when)
}

// AwaitHealthyWithin is like AwaitHealthy, with a custom timeout.
func (env Env) AwaitHealthyWithin(d time.Duration, h *lab.Host, when string) {
	env.T.Helper()
	env.WaitFor(d, h.Name()+" is healthy "+when, func(context.Context) error {
		d := env.Doctor(h)
		var errs []error
		for _, f := range d.Findings {
			if f.Verdict != "ok" || f.Mend != "" {
				errs = append(errs, fmt.Errorf("%+v", f))
			}
		}
		for _, row := range d.Drift {
			errs = append(errs, fmt.Errorf("%+v", row))
		}
		return errors.Join(errs...)
	})
}

// AwaitFinding waits for a finding with the given name and verdict whose text contains word, and
// returns it.
func (env Env) AwaitFinding(h *lab.Host, name, verdict, word string) (found cluster.Finding) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, h.Name()+" finds "+name, func(context.Context) error {
		d := env.Doctor(h)
		i := slices.IndexFunc(d.Findings, func(f cluster.Finding) bool {
			return f.Name == name && f.Verdict == verdict && strings.Contains(f.Found, word)
		})
		if i < 0 {
			return fmt.Errorf("no %s contains %q: %+v", verdict, word, d.Findings)
		}
		found = d.Findings[i]
		return nil
	})
	return found
}

// MustFind returns the finding of d with the given name and verdict whose text contains word.
func (env Env) MustFind(d cluster.Diagnosis, name, verdict, word string) (f cluster.Finding) {
	env.T.Helper()
	i := slices.IndexFunc(d.Findings, func(f cluster.Finding) bool {
		return f.Name == name && f.Verdict == verdict && strings.Contains(f.Found, word)
	})
	if i < 0 {
		env.T.Fatalf("no %s of check %s contains %q: %+v", verdict, name, word, d.Findings)
	}
	return d.Findings[i]
}

// AwaitProblem waits until a node's status mentions a problem, or no longer does.
func (env Env) AwaitProblem(h *lab.Host, text string, present bool) {
	env.T.Helper()
	env.WaitFor(SlowTimeout, fmt.Sprintf("%s reports %q: %v", h.Name(), text, present), func(ctx context.Context) error {
		var s struct{ Problems []string }
		err := cluster.Daemon(h).Get(ctx, "/v1/status", &s)
		if all := strings.Join(s.Problems, "\n"); err == nil && strings.Contains(all, text) != present {
			err = fmt.Errorf("the problems are %q", all)
		}
		return err
	})
}
