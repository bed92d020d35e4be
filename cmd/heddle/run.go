package main

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
)

// Exit codes of run if CMD did not exit normally. They follow the shell's convention.
const (
	exitNotExecutable = 126
	exitNotFound      = 127
	exitBySignal      = 128 // plus the signal number
)

const hostNetns = "/proc/self/ns/net" // the namespace of a workload that uses the host's network

const detachTimeout = 10 * time.Second // timeout for the detach after CMD exits

func runCmd(c *cli) *cobra.Command {
	var f attachFlags
	var name string
	cmd := &cobra.Command{
		Use:   "run --network NETWORK [flags] [--] CMD [ARG...]",
		Short: "Run a command attached to a network",
		Long: `Run a command in a new network namespace, which is attached to a network until
the command exits. The command gets its own resolv.conf, so it can resolve other
workloads by name. It shares everything else with the host.

Put heddle's flags before CMD. Everything after CMD is passed to it.

The exit code is the command's own, 128 plus the signal number if a signal
killed it, 127 if it was not found, or 126 if it could not be started.`,
		Example:               "  heddle run --network blue curl http://10.64.0.2/",
		DisableFlagsInUseLine: true,
		Args:                  f.checkCommand,
	}

	f.add(cmd)
	cmd.Flags().SetInterspersed(false) // flags after CMD belong to CMD
	trimmedFlag(cmd.Flags(), &name, "name", "name",
		"name of the workload (default: the command's name and a number)", parseName("workload"))

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if runtime.GOOS != "linux" {
			return notLinux("run")
		}
		if err := c.target.requireLocal("run"); err != nil {
			return err
		}

		if name == "" {
			name = defaultWorkloadName(args[0], os.Getpid())
		}
		f.req.Session = os.Getpid() // the daemon detaches the workload when this process exits
		requests, err := f.requests(c, cmd, name)
		if err != nil {
			return err
		}
		return c.runAttached(cmd, requests, args)
	}
	return cmd
}

// runAttached runs the command line args as a workload that is attached for as long as it runs.
func (c *cli) runAttached(cmd *cobra.Command, requests []overlay.AttachRequest, args []string) error {
	program, err := exec.LookPath(args[0])
	if err != nil {
		return startError(args[0], err)
	}
	attached, err := c.attachAll(cmd, requests)
	if err != nil {
		return err
	}

	code, err := c.runIn(cmd.Context(), cmp.Or(attached[0].Namespace, hostNetns), program, args)
	for _, e := range attached {
		c.detachAfter(cmd, e)
	}

	if err != nil {
		return err
	}
	if code != 0 {
		return &exitError{code: code}
	}
	return nil
}

// checkCommand checks that there is a command to run, and that --network was not placed after it.
func (f *attachFlags) checkCommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 || args[0] == "" {
		return usagef(cmd, "run requires a command, as in heddle run --network blue ping 10.64.0.2")
	}
	isNetworkFlag := func(a string) bool { return strings.HasPrefix(a, "--network") }
	if len(f.networks) == 0 && slices.ContainsFunc(args, isNetworkFlag) {
		return usagef(cmd, "--network must come before %s; use heddle run --network NETWORK %s …", args[0], args[0])
	}
	return nil
}

// detachAfter detaches the workload after CMD exits. A failure is only a warning and does not
// change the exit code, because the daemon detaches the workload anyway when this process exits.
func (c *cli) detachAfter(cmd *cobra.Command, e overlay.Endpoint) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(cmd.Context()), detachTimeout)
	defer cancel()
	cmd.SetContext(ctx)
	err := c.detach(cmd, overlay.DetachRequest{Name: e.Name, Network: string(e.NetworkID)})
	if err != nil && overlay.KindOf(err) != overlay.NotFound {
		c.note("warning: failed to detach %s, so the daemon will do it later: %s", e.Name, err)
	}
}

// startError returns the error for a command that could not start, with the shell's exit code for
// it.
func startError(command string, err error) error {
	code := exitNotExecutable
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		code = exitNotFound
	}

	// Keep only the cause, because the wrappers repeat the name.
	if e, ok := errors.AsType[*exec.Error](err); ok {
		err = e.Err
	}
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		err = e.Err
	}
	return &exitError{code: code, err: overlay.Errorf(overlay.Invalid, "cannot run %s: %w", command, err)}
}

var invalidNameChars = regexp.MustCompile(`[^a-zA-Z0-9_.-]`)

// defaultWorkloadName derives a valid workload name from a command and a process ID.
func defaultWorkloadName(command string, pid int) string {
	const maxLen = 63
	suffix := "-" + strconv.Itoa(pid)
	base := strings.TrimLeft(invalidNameChars.ReplaceAllString(filepath.Base(command), "-"), "_.-")
	if base == "" {
		base = "run"
	}
	return base[:min(len(base), maxLen-len(suffix))] + suffix
}
