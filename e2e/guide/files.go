package guide

import "regexp"

var fileBlock = regexp.MustCompile("(?ms)^```[a-z]+\n(# (/etc/\\S+) \\(on every host\\)\n.*?)^```$")

// Files returns the files that a page tells its reader to save, by path. Each is a code block whose
// first line has the form "# /etc/PATH (on every host)".
func Files(page string) map[string]string {
	files := map[string]string{}
	for _, m := range fileBlock.FindAllStringSubmatch(page, -1) {
		files[m[2]] = m[1]
	}
	return files
}
