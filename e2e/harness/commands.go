//go:build linux

package harness

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Heddle runs the CLI on a host and returns its output. The command must succeed.
func (env Env) Heddle(h *lab.Host, args ...string) string {
	env.T.Helper()
	out, err := env.Do(env.T.Context(), h, args...)
	if err != nil {
		env.T.Fatal(err)
	}
	return out
}

// HeddleJSON is like Heddle, but decodes the JSON output into v.
func (env Env) HeddleJSON(h *lab.Host, v any, args ...string) {
	env.T.Helper()
	if err := env.JSON(env.T.Context(), h, v, args...); err != nil {
		env.T.Fatal(err)
	}
}

// HeddleFails runs heddle on a host and expects it to exit with code and a one-line error. The
// error must match every regular expression in patterns, ignoring case.
func (env Env) HeddleFails(h *lab.Host, code int, patterns []string, args ...string) {
	env.T.Helper()
	_, err := env.Do(env.T.Context(), h, args...)
	env.CheckFailure(err, code, patterns)
}

// CheckFailure checks the error of a command in the same way as HeddleFails.
func (env Env) CheckFailure(err error, code int, patterns []string) {
	env.T.Helper()
	e, ok := errors.AsType[*lab.ExitError](err)
	if !ok {
		env.T.Errorf("got %v, want a non-zero exit code", err)
		return
	}
	if e.Code != code {
		env.T.Errorf("%v: exit code = %d, want %d", e.Args, e.Code, code)
	}
	lines := strings.Split(strings.TrimSuffix(e.Stderr, "\n"), "\n")
	lines = slices.DeleteFunc(lines, func(l string) bool { return strings.HasPrefix(l, "waiting for ") }) // older versions print progress even without a terminal
	if len(lines) != 1 {
		env.T.Errorf("%v: the error has %d lines, want one:\n%s", e.Args, len(lines), e.Stderr)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?i)" + pattern).MatchString(e.Stderr) {
			env.T.Errorf("%v: the error does not match %q: %s", e.Args, pattern, e.Stderr)
		}
	}
}

// InNetns wraps a command so that it runs in a workload's network namespace.
func InNetns(workload string, args []string) []string {
	return append([]string{"ip", "netns", "exec", workload}, args...)
}

// HeddleStderr runs heddle on a host and returns its standard error. The command must succeed.
func (env Env) HeddleStderr(h *lab.Host, args ...string) string {
	env.T.Helper()
	out, err := h.Output(env.T.Context(), append([]string{"sh", "-c", `heddle "$@" 2>&1 >/dev/null`, "sh"}, args...)...)
	if err != nil {
		env.T.Fatalf("%v: %s", err, out)
	}
	return out
}

// Sh runs a shell command on a host, and marks the host as modified.
func (env Env) Sh(h *lab.Host, line string) {
	env.T.Helper()
	env.MarkModified(h)
	if err := h.Run(env.T.Context(), "sh", "-c", line); err != nil {
		env.T.Fatal(err)
	}
}

// Stdout runs a shell command, which must succeed, and returns its trimmed output.
func (env Env) Stdout(h *lab.Host, line string) string {
	env.T.Helper()
	out, err := h.Output(env.T.Context(), "sh", "-c", line)
	env.Must(err)
	return strings.TrimSpace(out)
}

// Shell runs a command line as root on the named host and returns its combined output. It must succeed.
func (env Env) Shell(host, line string) string {
	env.T.Helper()
	out, err := env.HostNamed(host).Output(env.T.Context(), "sh", "-c", "exec 2>&1\n"+line)
	if err != nil {
		env.T.Errorf("%v\n%s", err, out)
	}
	return out
}

// Transcript is like Shell, but accepts any exit code. The caller must check that something was printed,
// and not only that something was not.
func (env Env) Transcript(host, line string) string {
	out, _ := env.HostNamed(host).Output(env.T.Context(), "sh", "-c", "exec 2>&1\n"+line) // errors appear in the output
	return out
}

// StartInWorkload runs a process in a workload until the test ends.
func (env Env) StartInWorkload(h *lab.Host, workload string, args ...string) *lab.Process {
	env.T.Helper()
	p, err := h.Start(lab.Command{Args: InNetns(workload, args)})
	if err != nil {
		env.T.Fatal(err)
	}
	env.T.Cleanup(func() { _ = p.Kill() })
	return p
}

// CheckOutput runs a shell command and fails the test unless its output contains all of words.
func (env Env) CheckOutput(h *lab.Host, line string, words ...string) {
	env.T.Helper()
	if len(words) == 0 {
		env.T.Fatalf("nothing to check in the output of %s; use Sh", line)
	}
	out := env.Transcript(h.Name(), line)
	for _, word := range words {
		if !strings.Contains(out, word) {
			env.T.Errorf("%s\ndoes not print %q:\n%s", line, word, out)
		}
	}
}

// WriteFile writes a file on a host.
func (env Env) WriteFile(h *lab.Host, file, text string) {
	env.T.Helper()
	env.MarkModified(h)
	if err := os.WriteFile(h.Path(file), []byte(text), 0o755); err != nil {
		env.T.Fatal(err)
	}
}

// RunInNetwork runs a shell command in a network's namespace.
func (env Env) RunInNetwork(h *lab.Host, network, line string) string {
	env.T.Helper()
	var n []cluster.Network
	env.HeddleJSON(h, &n, "network", "inspect", network)
	out, err := h.Output(env.T.Context(), InNetns(n[0].Namespace, []string{"sh", "-c", line})...)
	if err != nil {
		env.T.Fatal(err)
	}
	return out
}

// OnHost runs a command in the host's own namespace.
func OnHost(args []string) []string { return args }

// InWorkload returns a wrapper that runs commands in a workload's network namespace.
func InWorkload(workload string) func([]string) []string {
	return func(args []string) []string { return InNetns(workload, args) }
}
