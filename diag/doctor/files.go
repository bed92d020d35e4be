//go:build linux

package doctor

import (
	"time"

	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk"
	"github.com/heddle-net/heddle/overlay/problem"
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
	for _, q := range disk.ListQuarantined(dataDir) {
		description, ok := fileDescriptions[q.File]
		if !ok {
			continue
		}

		when := q.When.Format(time.RFC3339)
		if q.Missing {
			out.add("files", overlay.Warning, "rm "+shell.Quote(q.Path),
				"%s was missing and was restored from this node's own copy at %s. Find out what deleted it, then remove this notice",
				q.File, when)
		} else {
			out.add("files", overlay.Warning, "rm -r "+shell.Quote(q.Path),
				"%s was corrupt and was quarantined at %s: %s. Delete the quarantined file when it is no longer needed",
				q.File, when, description)
		}
	}
	return out.listedAs(problem.FileQuarantined)
}
