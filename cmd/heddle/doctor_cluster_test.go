package main

import (
	"reflect"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

func TestClusterShowsEachFindingOnce(t *testing.T) {
	warning := func(text string) overlay.Finding { return overlay.Finding{Verdict: overlay.Warning, Found: text} }
	listed := overlay.Finding{Verdict: overlay.Problem, Code: problem.CannotSave}
	got := withoutRepeats([]overlay.Diagnosis{
		{Name: "n1", Findings: []overlay.Finding{listed, warning("shared")}},
		{Name: "n2", Findings: []overlay.Finding{warning("shared"), warning("own")}},
	})
	if want := [][]overlay.Finding{{warning("shared [also on n2]")}, {warning("own")}}; !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
