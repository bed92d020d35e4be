//go:build linux

package lab_test

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestCloseReportsDataRaces(t *testing.T) {
	testenv.NeedRoot(t)
	l, err := lab.New(t.Context(), t.Name(), lab.Config{})
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Host(1).Run(t.Context(), "sh", "-c", `echo 'WARNING: DATA RACE' >"${GORACE##*log_path=}.$$"`); err != nil {
		t.Error(err)
	}
	if err := l.Close(); err == nil || !strings.Contains(err.Error(), "WARNING: DATA RACE") {
		t.Errorf("Close returned %v, want the race report", err)
	}
}
