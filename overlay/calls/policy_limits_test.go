package calls

import (
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestOversizedPolicyIsNotDecoded(t *testing.T) {
	for name, c := range map[string]struct{ policy, want string }{
		"rules":       {`"allow":[{}` + strings.Repeat(",{}", 600_000) + "]", "too many rules"},
		"tests":       {`"tests":[{}` + strings.Repeat(",{}", 600_000) + "]", "too many tests"},
		"selectors":   {`"allow":[{"from":["*"` + strings.Repeat(`,"*"`, overlay.MaxPolicySize/2) + "]}]", "too large"},
		"indentation": {`"mode":"audit"` + strings.Repeat(" ", 2*overlay.MaxPolicySize), ""},
	} {
		body := []byte(`{"policy":{` + c.policy + "}}")
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		run, err := applyPolicy.By(nil).Read(httptest.NewRequest("PUT", "/", nil), body)
		runtime.ReadMemStats(&after)

		if c.want == "" && (run == nil || err != nil) {
			t.Errorf("%s: %v", name, err)
		}
		if c.want != "" && (run != nil || err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
		if cost := after.TotalAlloc - before.TotalAlloc; cost > 48<<20 {
			t.Errorf("%s: allocated %d MiB", name, cost>>20)
		}
	}
}
