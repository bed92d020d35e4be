package rollout

import (
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
)

// fixedResponse is an engine that ignores filters.
type fixedResponse string

func (body fixedResponse) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(string(body)))}, nil
}

func TestOnlyOwnVolumesAreRemoved(t *testing.T) {
	d := docker{client: http.Client{Transport: fixedResponse(`{"Volumes": [
		{"Name": "data"},
		{"Name": "other", "Labels": {"heddle-rollout.files": "q"}},
		{"Name": "own", "Labels": {"heddle-rollout.files": "p"}}]}`)}}
	if got, err := d.unusedFileVolumes(t.Context(), "p"); err != nil || !slices.Equal(got, []string{"own"}) {
		t.Errorf("got %q and %v, want only own", got, err)
	}
}
