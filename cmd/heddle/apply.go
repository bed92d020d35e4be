package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/apply"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/manifest"
)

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
		result, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) (*apply.Result, error) {
			result, err := apply.Run(ctx, cl, m, options, dryRun)
			if result != nil && err != nil {
				err = failedf("%w", err)
			}
			return result, err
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

// printApplyResult prints the result of a run, and returns the command's error.
func (c *cli) printApplyResult(cmd *cobra.Command, f format, result apply.Result, failure error) error {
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

func (c *cli) printChange(change manifest.Change) {
	c.printf("%s\n", change)
	for _, line := range change.Diff {
		c.printf("  %s\n", line)
	}
}

func (c *cli) printApplySummary(r apply.Result) {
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
