package overlay

import (
	"strings"
	"testing"
)

func TestPortList(t *testing.T) {
	for text, want := range map[string]string{
		"80": "80", " 443, 80 ": "80,443", "1024-65535,80,443": "80,443,1024-65535", "1-5,3-9,10,12": "1-10,12", "1-65535": "1-65535",
		"none": "none", DefaultPublishable.String(): "80,443,1024-65535",
		"": "", "0": "", "65536": "", "9-1": "", "80,": "", "http": "", "1-2-3": "",
	} {
		l, err := ParsePortList("--ports", text)
		if want == "" {
			if KindOf(err) != Invalid || !strings.Contains(err.Error(), "--ports") {
				t.Errorf("ParsePortList(%q) = %v, %v; want an error", text, l, err)
			}
			continue
		}
		if err != nil || l == nil || l.String() != want || l.Validate() != nil {
			t.Errorf("ParsePortList(%q) = %v, %v; want %s", text, l, err, want)
		}
	}
	for _, tt := range []struct {
		PortSpan
		in bool
	}{{PortSpan{22, 22}, false}, {PortSpan{80, 80}, true}, {PortSpan{80, 81}, false}, {PortSpan{443, 443}, true}, {PortSpan{1000, 1024}, false}, {PortSpan{1024, 65535}, true}} {
		if got := DefaultPublishable.Has(tt.PortSpan); got != tt.in {
			t.Errorf("DefaultPublishable.Has(%v) = %v", tt.PortSpan, got)
		}
	}
	for _, bad := range []PortList{{{0, 1}}, {{2, 1}}, {{5, 6}, {7, 8}}, {{5, 6}, {1, 2}}} {
		if bad.Validate() == nil {
			t.Errorf("invalid list %v was accepted", bad)
		}
	}
}
