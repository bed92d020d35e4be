package containerengine

import (
	"fmt"
	"os"
	"slices"

	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// LeftBehind describes the sidecars that should be in a namespace, but have a port open in the one that
// their owner had before it restarted. It returns nil if there are none.
func (f *Follower) LeftBehind(namespace string, hasPort func(namespace string) bool) *tracing.Absence {
	pathOf := func(c Container) string { return fmt.Sprintf("/proc/%d/ns/net", c.PID) }
	isInside := func(c Container) bool {
		want, _ := os.Stat(namespace)
		got, _ := os.Stat(pathOf(c))
		return os.SameFile(want, got) // false after an error
	}

	var names []string
	running := f.running()
	for _, c := range running {
		isOwner := func(other Container) bool { return c.sharesNamespaceOf(other) && isInside(other) }
		if c.isSidecar() && slices.ContainsFunc(running, isOwner) && !isInside(c) && hasPort(pathOf(c)) {
			names = append(names, c.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return &tracing.Absence{
		Container: names[0], Reason: "its restart has left " + overlay.Several(names) + " behind in its former network namespace",
		Command: shell.Command("%s restart %s", f.command(), shell.Words(names...)),
	}
}
