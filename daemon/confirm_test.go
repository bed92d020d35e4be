//go:build linux

package daemon

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// The timeouts of failed nodes do not add up, and the warnings stay short.
func TestConfirmationInALargeCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := make([]overlay.NodeRow, 1000)
		for i := range nodes {
			nodes[i] = overlay.NodeRow{Name: fmt.Sprint("n", i), Number: uint32(i)}
		}
		nodes[0].Status = "down"

		begun := time.Now()
		warnings := unconfirmed(askEach(nodes, func(row overlay.NodeRow) (rpc.Outcome, error) {
			switch {
			case row.Status == "down":
				t.Error("a node that is down was asked")
			case row.Number <= 900:
				time.Sleep(rpc.ReadTimeout)
				return rpc.Outcome{}, overlay.Errorf(overlay.Unavailable, "%s is unreachable", row.Name)
			case row.Number <= 950:
				return rpc.Outcome{Refusal: "a fault of " + row.Name}, nil
			}
			return rpc.Outcome{}, nil
		}), "settings")

		if took := time.Since(begun); took > 2*rpc.ReadTimeout {
			t.Errorf("asking took %v of virtual time", took)
		}
		text := strings.Join(warnings, "\n")
		for _, want := range []string{"n0 did not", "n6 and 894 more did not", "a fault of n901", "n912 and 38 more did not"} {
			if !strings.Contains(text, want) {
				t.Errorf("the warnings lack %q:\n%s", want, text)
			}
		}
	})
}
