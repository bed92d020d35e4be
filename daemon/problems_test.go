//go:build linux

package daemon

import (
	"errors"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

func TestMissingNamespaceIsNoBalancerProblem(t *testing.T) {
	got := balancerProblems(map[datapath.NS]error{
		{Path: "/run/netns/starting"}: datapath.Errorf(datapath.NoNamespace, "the namespace does not exist"),
		{Path: "/run/netns/web"}:      errors.New("the kernel lacks nft_nat"),
	})
	if len(got) != 1 || !strings.Contains(got[0].Text, "nft_nat") {
		t.Errorf("got %v, want only the problem of web", got)
	}
}
