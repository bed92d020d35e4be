package main

import (
	"fmt"
	"regexp"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"
)

// version and commit are set by `make build` and release builds, with -ldflags '-X main.version=…
// -X main.commit=…'.
var version, commit string

// versionRow is what `heddle version` prints.
type versionRow struct {
	Version   string
	Commit    string // "" for a release built by `go install`, whose tag identifies the commit
	GoVersion string
	OS        string
	Arch      string
}

func thisVersion() versionRow {
	v := versionRow{
		Version:   version,
		Commit:    commit,
		GoVersion: runtime.Version(),
		OS:        runtime.GOOS,
		Arch:      runtime.GOARCH,
	}
	if version != "" && commit != "" {
		return v
	}

	if info, ok := debug.ReadBuildInfo(); ok {
		v.complete(info)
	}
	if v.Version == "" {
		v.Version = "(devel)"
	}
	return v
}

// pseudoVersion matches a Go pseudo-version and captures its commit hash.
const pseudoVersion = `[-.]\d{14}-([0-9a-f]{12})(\+.*)?$`

// complete fills in the fields that the linker did not set from the Go build information.
func (v *versionRow) complete(info *debug.BuildInfo) {
	if v.Version == "" {
		v.Version = info.Main.Version
	}

	for _, s := range info.Settings {
		if s.Key == "vcs.revision" && v.Commit == "" {
			v.Commit = s.Value
		}
	}
	if v.Commit != "" {
		return
	}
	if m := regexp.MustCompile(pseudoVersion).FindStringSubmatch(v.Version); m != nil {
		v.Commit = m[1]
	}
}

func (v versionRow) String() string {
	suffix := ""
	if v.Commit != "" {
		suffix = fmt.Sprintf(" (commit %.12s)", v.Commit)
	}
	return fmt.Sprintf("heddle %s%s, %s, %s/%s", v.Version, suffix, v.GoVersion, v.OS, v.Arch)
}

func versionCmd(c *cli) *cobra.Command {
	var f format
	cmd := &cobra.Command{Use: "version", Short: "Show the heddle version", Args: noArgs}
	valueFlagP(cmd.Flags(), &f, "format", "f", "json|TEMPLATE", "output format: JSON or a Go template",
		parseFormat)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		v := thisVersion()
		return printObject(cmd, f, v, func() error {
			c.printf("%s\n", v)
			return nil
		})
	}
	return cmd
}
