package compose

import (
	"strings"
	"testing"
)

func TestSentFixKeepsOtherMounts(t *testing.T) {
	p, err := Parse([]byte(`{"services": {"app": {"volumes": [
		{"type": "bind", "source": "/checkout/conf", "target": "/conf/"},
		{"type": "bind", "source": "/srv/$$data", "target": "/data"},
		{"type": "tmpfs", "target": "/tmp", "tmpfs": {"size": 2000000000}}]}}}`))
	if err != nil {
		t.Fatal(err)
	}
	got := strings.Join(Lines([]Fix{p.Services["app"].SentFix([]string{"/conf"})}), "\n")
	for _, want := range []string{"!override", SentSource, "read_only: true", "/srv/$$data", "size: 2000000000"} {
		if !strings.Contains(got, want) || strings.Contains(got, "checkout") {
			t.Errorf("got %s, want %q and no path of the checkout", got, want)
		}
	}
}
