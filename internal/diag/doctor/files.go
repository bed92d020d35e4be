//go:build linux

package doctor

import (
	"time"

	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/overlay"
)

// fileDescriptions explains what each of a node's files holds, and how the node recovers without
// it.
var fileDescriptions = map[string]string{
	"raft":          "it held this node's Raft log. The log is fetched again from the other managers, and then this manager votes again",
	"node.db":       "it held this node's workloads and its copy of the cluster state. The node continues with its backup copy",
	"identity.json": "it held this node's identity. The node continues with the copy in node.db",
}

// QuarantinedFiles returns a warning for each corrupt or missing file that the daemon replaced. The
// warning remains until the operator deletes the quarantined file.
func QuarantinedFiles(dataDir string) []overlay.Finding {
	var out findings
	for _, a := range disk.ListQuarantined(dataDir) {
		if what, known := fileDescriptions[a.File]; known && a.Missing {
			out.add("files", overlay.Warning, "rm "+a.Path,
				"%s was missing and was restored from this node's own copy at %s. Find out what deleted it, then remove this notice",
				a.File, a.When.Format(time.RFC3339))
		} else if known {
			out.add("files", overlay.Warning, "rm -r "+a.Path,
				"%s was corrupt and was quarantined at %s: %s. Delete the quarantined file when it is no longer needed",
				a.File, a.When.Format(time.RFC3339), what)
		}
	}
	return out
}
