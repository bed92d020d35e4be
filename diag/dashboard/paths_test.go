package dashboard

import (
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

func TestNodeRowsHavePaths(t *testing.T) {
	nodes := listsOf(Snapshot{
		Nodes: []overlay.NodeRow{{ID: "home"}, {ID: "cloud"}},
		Paths: map[overlay.NodeID]overlay.PeerPath{
			"home": {Kind: overlay.PathRelayed, Relay: "cloud", Reason: "the direct path failed", RTT: 80 * time.Millisecond, Loss: 0.02},
		},
	}, Snapshot{})["nodes"]
	const want = `"Path":{"Kind":"relayed","Via":"through cloud","Reason":"the direct path failed","RTT":"80ms","Loss":"2%"}`
	if row := string(nodes["home"]); !strings.Contains(row, want) {
		t.Errorf("row = %s, want %s in it", row, want)
	}
	if row := string(nodes["cloud"]); strings.Contains(row, `"Path"`) {
		t.Errorf("a node without a path has the row %s", row)
	}
}

func TestImpairedDataPathMarksNode(t *testing.T) {
	nodes := listsOf(Snapshot{
		Nodes:    []overlay.NodeRow{{ID: "n2", Name: "n2", Status: "ready"}},
		Problems: []problems.Entry{{Problem: problem.New(problem.PathImpaired, problem.Node("n2"), "packet loss through VXLAN")}},
	}, Snapshot{})["nodes"]
	const want = `"Broken":"packet loss through VXLAN"`
	if row := string(nodes["n2"]); !strings.Contains(row, want) {
		t.Errorf("row = %s, want %s in it", row, want)
	}
}
