//go:build linux

package doctor

import (
	"time"

	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/overlay"
)

// meant says of each file of a node what it was, and how the node went on without it.
var meant = map[string]string{
	"raft":          "the managers' log on this node. It comes anew from the other managers, and this one votes again when it has it",
	"node.db":       "this node's workloads, and its copy of what the cluster agreed on. The node goes on with the copy that it keeps beside it",
	"identity.json": "who this node is. The node goes on with what node.db has of it",
}

// Damages are the files of a node that were damaged and put aside, until somebody has removed them.
func Damages(dataDir string) []overlay.Finding {
	var out findings
	for _, a := range disk.Asides(dataDir) {
		if what, known := meant[a.File]; known && a.Missing {
			out.add("files", overlay.Warning, "rm "+a.Path,
				"%s was missing and was restored from this node's own copy at %s. Find out what deleted it, then remove this notice",
				a.File, a.When.Format(time.RFC3339))
		} else if known {
			out.add("files", overlay.Warning, "rm -r "+a.Path,
				"%s was damaged, and put aside at %s: %s. Remove it when nobody needs it",
				a.File, a.When.Format(time.RFC3339), what)
		}
	}
	return out
}
