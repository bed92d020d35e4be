package hostinfo

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A link kind that no kernel has stands in for one whose module is missing.
func TestMissingLinkKindIsUnsupported(t *testing.T) {
	testenv.NeedNetworkNamespaces(t)
	err := netns.Temporary(func() error { return tryDevice("heddle-none") })
	if datapath.FaultOf(err) != datapath.Unsupported ||
		!strings.Contains(err.Error(), "load the module heddle-none") {
		t.Errorf("got %v, want an Unsupported error that names the module", err)
	}
}
