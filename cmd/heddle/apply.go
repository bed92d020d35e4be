package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/manifest"
	"github.com/heddle-net/heddle/overlay/steps"
)

// applyResult is the output of `heddle apply --format json`.
type applyResult struct {
	Changed  bool // Changes is not empty
	DryRun   bool
	Changes  []manifest.Change // those that were made or, in a dry run, would be made
	Warnings []string          `json:",omitempty"`
	Error    string            `json:",omitempty"` // why the remaining changes were not made

	Undeclared []manifest.Undeclared `json:",omitempty"`
}

func applyCmd(c *cli) *cobra.Command {
	var dryRun bool
	var options manifest.Options
	var f format
	cmd := &cobra.Command{
		Use: "apply FILE...", Args: someArgs("FILE"),
		Short: "Make the cluster match the definitions in TOML files",
		Long: `Create and update the networks, policies, services, floating IPs, egress IPs,
node labels and cluster settings that TOML files declare. FILE may be a
directory, for its *.toml files, or - for standard input. Keys have the names
and values of flags, and "heddle export" prints a complete example:

    [[network]]
    name = "shop"

    [[service]]
    name = "web"
    network = "shop"
    publish = ["8080:80"]

All changes are made at once, or none. If the command is interrupted, run it
again. It prints "No changes." if the cluster already matches.`,
		Example: `  heddle apply cluster.toml
  heddle apply --prune cluster/
  heddle apply --dry-run --format json cluster/`,
	}

	fs := cmd.Flags()
	fs.BoolVar(&dryRun, "dry-run", false, "print the changes without making them, and exit with 3 if there are any")
	fs.BoolVar(&options.Adopt, "adopt", false, "take over declared objects that were created manually or by another owner")
	fs.BoolVar(&options.Prune, "prune", false, "remove what an earlier apply created and the files no longer declare")
	valueFlagP(fs, &f, "format", "f", "json|TEMPLATE",
		"print the result as JSON, or with a Go template such as '{{.Changed}}'", parseApplyFormat)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		m, err := c.readManifest(args)
		if err != nil {
			return err
		}
		result, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) (*applyResult, error) {
			return applyManifest(ctx, cl, m, options, dryRun)
		})
		if result == nil {
			return err
		}
		return c.printApplyResult(cmd, f, *result, err)
	}
	return cmd
}

// parseApplyFormat is parseFormat with a hint for the habit of `kubectl apply -f FILE`.
func parseApplyFormat(option, s string) (format, error) {
	f, err := parseFormat(option, s)
	if err != nil && !strings.Contains(s, "{{") {
		err = overlay.Errorf(overlay.Invalid, "invalid %s %q: use json or a Go template, and name files without -f", option, s)
	}
	return f, err
}

// stdinName stands for standard input among the paths, and in errors.
const stdinName = "standard input"

// readManifest parses the files and directories that args name.
func (c *cli) readManifest(args []string) (*manifest.Manifest, error) {
	var paths []string
	for _, arg := range args {
		more, err := expandPath(arg)
		if err != nil {
			return nil, err
		}
		paths = append(paths, more...)
	}
	slices.Sort(paths)

	return manifest.Parse(slices.Compact(paths), func(path string, limit int) ([]byte, error) {
		if path == stdinName {
			return io.ReadAll(io.LimitReader(c.in, int64(limit)))
		}
		f, err := os.Open(path)
		if err != nil {
			return nil, fmt.Errorf("failed to read the file: %w", err)
		}
		defer f.Close()
		return io.ReadAll(io.LimitReader(f, int64(limit)))
	})
}

// expandPath returns the TOML files in a directory, or else the file itself. Hidden files are skipped,
// because editors and macOS create them beside the real ones.
func expandPath(path string) (files []string, err error) {
	if path == "-" {
		return []string{stdinName}, nil
	}
	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		return []string{filepath.Clean(path)}, nil // reading it reports the error
	}

	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, fmt.Errorf("failed to read the directory: %w", err)
	}
	for _, e := range entries {
		if strings.EqualFold(filepath.Ext(e.Name()), ".toml") && !strings.HasPrefix(e.Name(), ".") && !e.IsDir() {
			files = append(files, filepath.Join(path, e.Name()))
		}
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("directory %s has no *.toml files; name the directory that contains them", path)
	}
	return files, nil
}

const (
	// maxPlans is how often apply plans while other writers keep changing the same definitions.
	maxPlans = 20
	// replanDelay, times the number of plans so far, is the longest pause before the next.
	replanDelay = 100 * time.Millisecond
)

// applyManifest plans the changes and, unless it is a dry run, makes them. Once it has a plan, it returns a
// result even with an error.
func applyManifest(ctx context.Context, cl *local.Client, m *manifest.Manifest, o manifest.Options, dryRun bool) (*applyResult, error) {
	for plans := 1; ; plans++ {
		plan, err := planChanges(ctx, cl, m, o, dryRun)
		if err != nil {
			return nil, err
		}

		result := &applyResult{DryRun: dryRun, Changes: []manifest.Change{}, Warnings: plan.Warnings, Undeclared: plan.Undeclared}
		if dryRun || len(plan.Changes) == 0 {
			result.Changes = append(result.Changes, plan.Changes...)
			return result, nil
		}
		transaction, isSupported := plan.Transaction()
		if !isSupported {
			return result, result.runSeparately(ctx, cl, plan.Changes)
		}

		outcomes, err := cl.Transact(ctx, transaction)
		if err == nil {
			return result, result.addCommitted(ctx, plan.Changes, outcomes)
		}
		if overlay.KindOf(err) != overlay.Conflict || plans == maxPlans {
			return result, transactionFailure(ctx, len(plan.Changes), err)
		}

		select { // at random, so that the losers of a conflict do not meet again
		case <-time.After(rand.N(time.Duration(plans) * replanDelay)):
		case <-ctx.Done():
		}
	}
}

// planChanges compares the manifest with the cluster. A worker may make a dry run of any plan.
func planChanges(ctx context.Context, cl *local.Client, m *manifest.Manifest, o manifest.Options, dryRun bool) (plan manifest.Plan, err error) {
	var current manifest.Cluster
	if current.Definitions, err = cl.Definitions(ctx); err != nil {
		return plan, err
	}
	if current.Rows, err = cl.Networks(ctx); err != nil {
		return plan, err
	}
	if current.Warnings, err = omittedSettings(ctx, cl, current.Definitions); err != nil {
		return plan, err
	}
	if plan, err = m.Plan(current, o); err != nil || dryRun || len(plan.Changes) == 0 {
		return plan, err
	}

	status, err := cl.Status(ctx)
	if err == nil && status.Role == overlay.Worker {
		o.OnWorker = true
		return m.Plan(current, o)
	}
	return plan, err
}

// addCommitted records the changes of a transaction. It returns an error for those that the nodes could
// not put into effect.
func (r *applyResult) addCommitted(ctx context.Context, changes []manifest.Change, outcomes []overlay.StepResult) error {
	var failed []manifest.Change
	var causes []string
	for _, change := range changes {
		own := outcomes[:min(len(change.Steps()), len(outcomes))]
		outcomes = outcomes[len(own):]

		cause := ""
		for _, outcome := range own {
			r.Warnings = append(r.Warnings, outcome.Warnings...)
			cause += outcome.Error
		}
		if cause != "" {
			failed, causes = append(failed, change), append(causes, cause)
			continue
		}
		r.Changes = append(r.Changes, change)
	}

	if len(failed) == 0 {
		return nil
	}
	return stoppedAt(ctx, failed[0], len(r.Changes), len(changes), errors.New(strings.Join(causes, "; ")))
}

// transactionFailure returns the error for a transaction that was refused, or whose reply did not arrive.
func transactionFailure(ctx context.Context, total int, err error) error {
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}

	switch overlay.KindOf(err) {
	case overlay.Unavailable, overlay.Internal:
		return failedf("failed to apply the changes: %w; either all or none of them were made, so run the command again", err)
	case overlay.Conflict:
		return failedf("failed to apply the changes in %d attempts: %w; none were made, so run the command again when the other writer is done",
			maxPlans, err)
	}
	return failedf("%w; 0 of %d changes were made", err, total)
}

// runSeparately makes the changes one by one, for managers or a daemon without transactions.
func (r *applyResult) runSeparately(ctx context.Context, cl *local.Client, changes []manifest.Change) error {
	r.Warnings = append(r.Warnings, fmt.Sprintf(
		"this run is not atomic, which requires feature level %d; run one apply at a time until the managers and this node are upgraded",
		overlay.TransactionLevel))

	for done, change := range changes {
		for _, step := range change.Steps() {
			warnings, err := steps.Run(ctx, cl, step)
			if err != nil {
				return stoppedAt(ctx, change, done, len(changes), err)
			}
			r.Warnings = append(r.Warnings, warnings...)
		}
		r.Changes = append(r.Changes, change)
	}
	return nil
}

// printApplyResult prints the result of a run, and returns the command's error.
func (c *cli) printApplyResult(cmd *cobra.Command, f format, result applyResult, failure error) error {
	result.Changed = len(result.Changes) > 0
	if failure != nil {
		result.Error = failure.Error()
	}
	c.warnEach(result.Warnings)

	err := printObject(cmd, f, result, func() error {
		for _, change := range result.Changes {
			c.printChange(change)
		}
		c.printApplySummary(result)
		return nil
	})
	switch {
	case failure != nil:
		return failure
	case err == nil && result.DryRun && result.Changed:
		return &exitError{code: exitDrift}
	}
	return err
}

// stoppedAt returns the error for a change that failed after done others.
func stoppedAt(ctx context.Context, change manifest.Change, done, total int, err error) error {
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}
	return failedf("failed to %s: %w; %d of %d changes were made, so run the command again to make the others",
		change, err, done, total)
}

func (c *cli) printChange(change manifest.Change) {
	c.printf("%s\n", change)
	for _, line := range change.Diff {
		c.printf("  %s\n", line)
	}
}

func (c *cli) printApplySummary(r applyResult) {
	switch {
	case r.Error != "":
	case !r.Changed:
		c.printf("No changes.\n")
	case r.DryRun:
		c.printf("Changes to apply: %d (dry run)\n", len(r.Changes))
	default:
		c.printf("Changes applied: %d\n", len(r.Changes))
	}
}
