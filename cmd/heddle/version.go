package main

import (
	"fmt"
	"regexp"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"
)

// What `make build` and releases set when they link: -ldflags '-X main.version=… -X main.commit=…'.
var version, commit string

// versionRow is what `heddle version` prints.
type versionRow struct {
	Version   string
	Commit    string // "" of a release that `go install` has fetched: its tag names the commit
	GoVersion string
	OS        string
	Arch      string
}

func thisVersion() versionRow {
	v := versionRow{version, commit, runtime.Version(), runtime.GOOS, runtime.GOARCH}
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

// pseudo is a version that Go has made of a commit without a tag: its last part is the commit.
const pseudo = `[-.]\d{14}-([0-9a-f]{12})(\+.*)?$`

// complete fills in what was not linked in from what the Go command has noted.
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
	if m := regexp.MustCompile(pseudo).FindStringSubmatch(v.Version); m != nil {
		v.Commit = m[1]
	}
}

func (v versionRow) String() string {
	of := ""
	if v.Commit != "" {
		of = fmt.Sprintf(" (commit %.12s)", v.Commit)
	}
	return fmt.Sprintf("heddle %s%s, %s, %s/%s", v.Version, of, v.GoVersion, v.OS, v.Arch)
}

func versionCmd(c *cli) *cobra.Command {
	var f format
	cmd := &cobra.Command{Use: "version", Short: "Print the version of this program", Args: noArgs}
	parsed(cmd.Flags(), &f, "format", "json|TEMPLATE", "print JSON, or by a Go template",
		parseFormat)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		v := thisVersion()
		switch {
		case f.json:
			return printJSON(c.out, v)
		case f.tmpl != nil:
			return printRows(cmd, f, []versionRow{v})
		}
		c.printf("%s\n", v)
		return nil
	}
	return cmd
}
