//go:build linux

package lab_test

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

//heddle:tier bulk
func TestFillConntrack(t *testing.T) {
	testenv.NeedTools(t, "nft")
	l := newLab(t, lab.Config{Hosts: 2})
	full, other := l.Host(1), l.Host(2)
	const tracking = "table ip t { chain c { type filter hook input priority 0; ct state new accept; }; }"
	if err := full.Run(t.Context(), "nft", tracking); err != nil {
		t.Fatal(err)
	}

	free, err := full.FillConntrack("")
	if err != nil {
		t.Fatal(err)
	}
	defer free()
	if reaches(t, other, full.Addr(), shortWait) {
		t.Error("a host with a full table accepted a new flow")
	}

	if err := free(); err != nil {
		t.Fatal(err)
	}
	if !reaches(t, other, full.Addr(), testenv.Timeout) {
		t.Error("the host accepts no new flow after its table was freed")
	}
}
