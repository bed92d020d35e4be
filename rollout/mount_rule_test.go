package rollout

import (
	"fmt"
	"strings"
	"testing"
)

func TestMountSourceCheck(t *testing.T) {
	const sent = "<nil>"
	for name, c := range map[string]struct {
		source mountSource
		want   string
	}{
		"read-only text":             {mountSource{isText: true}, sent},
		"read-only binary file":      {mountSource{}, sent},
		"read-only directory":        {mountSource{isDir: true}, sent},
		"read-only and missing":      {mountSource{isDir: true, isMissing: true}, sent},
		"required and present":       {mountSource{isDir: true, mustExist: true}, sent},
		"required and missing":       {mountSource{isDir: true, isMissing: true, mustExist: true}, "does not exist"},
		"writable text":              {mountSource{isWritable: true, isText: true}, sent},
		"writable binary file":       {mountSource{isWritable: true}, "empty or binary"},
		"writable directory":         {mountSource{isWritable: true, isDir: true}, "writable directory"},
		"writable and missing":       {mountSource{isWritable: true, isDir: true, isMissing: true}, "named volume"},
		"written by another":         {mountSource{isDir: true, writer: "app"}, "service app writes there"},
		"missing, and written there": {mountSource{isDir: true, isMissing: true, writer: "app"}, "service app writes there"},
		"text in another's data":     {mountSource{isWritable: true, isText: true, writer: "app"}, "service app writes there"},
	} {
		if got := fmt.Sprint(c.source.check()); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestHostPathIsCopy(t *testing.T) {
	for name, c := range map[string]struct {
		path hostPath
		want bool
	}{
		"missing":                       {hostPath{}, false},
		"deleted while mounted":         {hostPath{isMounted: true}, false},
		"with content":                  {hostPath{exists: true}, true},
		"with content, after sending":   {hostPath{exists: true, wasSent: true}, true},
		"empty":                         {hostPath{exists: true, isEmptyDir: true}, true},
		"empty, after sending":          {hostPath{exists: true, isEmptyDir: true, wasSent: true}, false},
		"empty, for a file":             {hostPath{exists: true, isEmptyDir: true, isFileOnClient: true}, false},
		"empty and mounted, for a file": {hostPath{exists: true, isEmptyDir: true, isFileOnClient: true, isMounted: true}, true},
	} {
		if got := c.path.isCopy(); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
