package access

import (
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

var (
	nodes = map[overlay.NodeID]overlay.Node{
		"data": {ID: "data", Name: "data", Labels: map[string]string{"zone": "prod", "tier": "data"}},
		"app":  {ID: "app", Name: "app", Labels: map[string]string{"zone": "prod"}},
		"lab":  {ID: "lab", Name: "lab", Labels: map[string]string{"tier": "data"}},
	}
	policy = &overlay.NetworkPolicy{Nodes: "zone=prod", Tags: map[string]overlay.NodeSelector{"db": "tier=data"}}
)

func blue(p *overlay.NetworkPolicy) overlay.Network {
	return overlay.Network{NetworkSpec: overlay.NetworkSpec{Name: "blue"}, Policy: p}
}

// checkDenied fails the test unless err is nil if want is empty, and otherwise a denial with want.
func checkDenied(t *testing.T, what string, err error, want string) {
	t.Helper()
	if want == "" && err != nil || want != "" && (overlay.KindOf(err) != overlay.Denied || !strings.Contains(err.Error(), want)) {
		t.Errorf("%s: got %v, want %q", what, err, want)
	}
}

func TestCheckAttach(t *testing.T) {
	tags := []string{"db", "web"}
	checkDenied(t, "no policy", CheckAttach(blue(nil), nodes["lab"], tags), "")
	checkDenied(t, "tag owner", CheckAttach(blue(policy), nodes["data"], tags), "")
	checkDenied(t, "unlisted tag", CheckAttach(blue(policy), nodes["app"], tags[1:]), "")
	checkDenied(t, "listed tag", CheckAttach(blue(policy), nodes["app"], tags), "`heddle node update app --label-add tier=data`")
	checkDenied(t, "excluded node", CheckAttach(blue(policy), nodes["lab"], nil), "`heddle node update lab --label-add zone=prod`")
	checkDenied(t, "shell syntax", CheckJoin(blue(&overlay.NetworkPolicy{Nodes: "a=$(b)c,d=e"}), nodes["lab"]), "--label-add 'a=$(b)c' --label-add d=e")
}

func TestMoveNeedsApproval(t *testing.T) {
	worker := overlay.Node{Name: "w", Labels: map[string]string{LabelAcceptVM + "vm1": "red,blue", LabelAcceptVM + "vm2": "red"}}
	checkDenied(t, "open network", CheckWorkerMove(overlay.Params{}, blue(nil), worker, "vm3"), "")
	checkDenied(t, "approved", CheckWorkerMove(overlay.Params{}, blue(policy), worker, "vm1"), "")
	checkDenied(t, "other network", CheckWorkerMove(overlay.Params{}, blue(policy), worker, "vm2"), "heddle.accept-vm.vm2=red,blue")
	checkDenied(t, "read-only", CheckWorkerMove(overlay.Params{ReadOnlyWorkers: true}, blue(nil), worker, "vm3"), "heddle.accept-vm.vm3=blue")
}

// A record is signed by its owner, who can put any tag in it.
func TestClaimsKeepOnlyAssignableTags(t *testing.T) {
	var claims []*overlay.Claim
	for _, owner := range []overlay.NodeID{"data", "app", "lab", "unknown"} {
		claims = append(claims, &overlay.Claim{Record: overlay.Record{Owner: owner, Tags: []string{"db", "web"}}})
	}
	if got := Claims(nil, nodes, claims); !slices.Equal(got, claims) {
		t.Errorf("without a policy, got %v", got)
	}
	var f ClaimFilter
	got := f.Apply(policy, nodes, claims)
	if len(got) != 2 || got[0] != claims[0] || got[1].Record.Owner != "app" || !slices.Equal(got[1].Record.Tags, []string{"web"}) {
		t.Fatalf("got %+v", got)
	}
	if !slices.Equal(claims[1].Record.Tags, []string{"db", "web"}) {
		t.Errorf("the original has changed to %q", claims[1].Record.Tags)
	}
	if again := f.Apply(policy, nodes, claims); !slices.Equal(again, got) {
		t.Error("unchanged claims have new pointers")
	}
	swapped := &overlay.NetworkPolicy{Tags: map[string]overlay.NodeSelector{"web": "tier=data"}}
	if got := f.Apply(swapped, nodes, claims); len(got) != 4 || !slices.Equal(got[1].Record.Tags, []string{"db"}) {
		t.Errorf("after a policy change, got %+v", got[1])
	}
}
