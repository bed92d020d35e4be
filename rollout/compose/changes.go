package compose

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Verdicts maps the name of a container to whether `compose up` would replace it. Compose says nothing
// about a stopped container that it would keep.
type Verdicts map[string]bool

// DryRun asks Compose what it would do with services, given the number of containers of each. At another
// scale, it would remove containers without comparing them.
func (c CLI) DryRun(ctx context.Context, counts map[string]int) (Verdicts, error) {
	c.Flags = append(slices.Clone(c.Flags), "--dry-run", "--progress=json")
	args := []string{"up", "--no-start", "--no-deps", "--no-build", "--pull=never"}
	services := slices.Sorted(maps.Keys(counts))
	for _, name := range services {
		args = append(args, fmt.Sprintf("--scale=%s=%d", name, counts[name]))
	}

	stdout, stderr, err := c.output(ctx, slices.Concat(args, []string{"--"}, services)...)
	return parseVerdicts(string(stdout) + "\n" + stderr), err
}

func parseVerdicts(progress string) Verdicts {
	verdicts := Verdicts{}
	for line := range strings.Lines(progress) {
		var event struct{ ID, Status, Text string }
		_, object, _ := strings.Cut(line, "{") // a prompt may precede it
		_ = json.Unmarshal([]byte("{"+object), &event)
		name, isContainer := strings.CutPrefix(event.ID, "Container ")
		if !isContainer {
			continue
		}

		for _, action := range []string{event.Status, event.Text} { // of Compose 2 and 5
			isReplaced := action == "Recreate" || action == "Removing"
			if isReplaced || action == "Running" || action == "Stopping" {
				verdicts[name] = verdicts[name] || isReplaced
			}
		}
	}
	return verdicts
}

// failureOf returns the message of a command's error, if its progress is in JSON, or else all of stderr.
func failureOf(stderr string) string {
	var last struct{ Message string }
	_ = json.Unmarshal([]byte(stderr[strings.LastIndex(stderr, "\n")+1:]), &last)
	return cmp.Or(last.Message, stderr)
}
