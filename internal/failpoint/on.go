//go:build failpoint

package failpoint

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Enabled reports whether this build has failpoints.
const Enabled = true

// At marks a step at which a test can make the process exit, fail or hang. The caller must treat an
// error as a failure of that step.
func At(name string) error {
	dir := os.Getenv("HEDDLE_FAILPOINTS")
	if dir == "" {
		return nil
	}

	point := filepath.Join(dir, strings.ReplaceAll(name, "/", "+"))
	reached := point + ".reached"
	if os.Rename(point, reached) != nil {
		return nil // not set, or already triggered
	}

	content, err := os.ReadFile(reached)
	if err != nil {
		return err
	}
	switch action := strings.TrimSpace(string(content)); action {
	case "end":
		os.Exit(137) // like SIGKILL: no further writes or deferred calls
	case "fail":
		return fmt.Errorf("failpoint %s", name)
	case "hang":
		for err == nil {
			time.Sleep(10 * time.Millisecond)
			_, err = os.Stat(reached)
		}
	default:
		panic(fmt.Sprintf("failpoint %s: invalid action %q; use end, fail or hang", name, action))
	}
	return nil
}
