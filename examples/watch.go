// Prints the keys under a prefix, and then their changes. Usage: watch [URL[,URL...] [PREFIX]]
//
// Reads the variables CALLBOARD_USER, _PASSWORD, _CACERT, _CERT, _KEY, _MAX_STALE and _WATCHER.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"
)

var (
	urls, prefix  = argument(1, "http://127.0.0.1:2379"), argument(2, "/app/")
	name          = setting("WATCHER", "")
	tag, rejected = "0", "" // the last state that was received, and why it was not applied
	values        = map[string]string{}
	isLeaving     = false
)

// update handles a new state of the folder, or returns an error to reject it.
func update(old, new map[string]string) error {
	for key, value := range new {
		_, err := strconv.ParseUint(value, 10, 64)
		if name != "" && strings.HasSuffix(key, "/port") && err != nil {
			return fmt.Errorf("%s is not a number", key)
		}
	}
	for key := range old {
		if _, exists := new[key]; !exists {
			fmt.Println("delete", key)
		}
	}
	for key, value := range new {
		if previous, existed := old[key]; !existed || previous != value {
			fmt.Println("put", key, shown(value))
		}
	}
	return nil
}

func shown(value string) string {
	if !utf8.ValidString(value) {
		return "base64:" + base64.StdEncoding.EncodeToString([]byte(value))
	}
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(value) // a string cannot fail
	return strings.TrimSpace(text.String())
}

func argument(index int, fallback string) string {
	if len(os.Args) > index {
		return os.Args[index]
	}
	return fallback
}

func setting(name, fallback string) string {
	if value := os.Getenv("CALLBOARD_" + name); value != "" {
		return value
	}
	return fallback
}

func unescape(text string) string {
	if decoded, err := url.PathUnescape(text); err == nil {
		return decoded
	}
	return text
}

func newClient() (*http.Client, error) {
	config := &tls.Config{}
	if file := setting("CACERT", ""); file != "" {
		pem, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM(pem)
	}
	if file := setting("CERT", ""); file != "" {
		pair, err := tls.LoadX509KeyPair(file, setting("KEY", file))
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{pair}
	}
	transport := &http.Transport{TLSClientConfig: config, Proxy: http.ProxyFromEnvironment}
	return &http.Client{Transport: transport, Timeout: 40 * time.Second}, nil
}

// poll waits until the folder differs from the tag. A name confirms or rejects that tag.
func poll(ctx context.Context, client *http.Client, server string) (*http.Response, []byte, error) {
	query := url.Values{"key": {prefix}}
	if tag == "0" { // at startup, old keys are better than none
		query.Set("max_stale", setting("MAX_STALE", "24h"))
	}
	if name != "" {
		query.Set("watcher", name)
		if rejected != "" {
			query.Set("rejected", rejected)
		}
		if isLeaving {
			query.Set("stopped", "true")
		}
	}
	// The login is taken out of the URL, which error messages quote.
	parts := regexp.MustCompile(`^(\w+://|)(?:(.*)@)?(.*?)/?$`).FindStringSubmatch(server)
	path := "/kv?prefix&wait&timeout=30s&" + query.Encode() + "&tag=" + url.QueryEscape(tag)
	request, err := http.NewRequestWithContext(ctx, "GET", parts[1]+parts[3]+path, nil)
	if err != nil {
		return nil, nil, err
	}
	if user, password, _ := strings.Cut(unescape(parts[2]), ":"); user != "" {
		request.SetBasicAuth(user, password)
	} else if user, password, _ := strings.Cut(setting("USER", ""), ":"); user != "" {
		request.SetBasicAuth(user, setting("PASSWORD", password))
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return response, body, err
}

// follow passes each state of the folder to update, until the server fails.
func follow(ctx context.Context, server string) error {
	client, err := newClient()
	if err != nil {
		return err
	}
	defer client.CloseIdleConnections()
	for {
		response, body, err := poll(ctx, client, server)
		if err != nil {
			return err
		} else if response.StatusCode == 204 {
			continue
		} else if response.StatusCode != 200 {
			return fmt.Errorf("%d %s", response.StatusCode, strings.TrimSpace(string(body)))
		}
		var folder struct {
			Keys []struct {
				Key   string
				Value []byte
			}
		}
		if json.Unmarshal(body, &folder) != nil || folder.Keys == nil {
			return errors.New("the response is not a list of keys")
		}
		if age := response.Header.Get("Callboard-Stale"); age != "" {
			fmt.Fprintf(os.Stderr, "the keys were current %s seconds ago\n", age)
		}
		received := map[string]string{}
		for _, item := range folder.Keys {
			received[unescape(item.Key)] = string(item.Value)
		}
		tag, rejected = response.Header.Get("ETag"), ""
		if err := update(values, received); err != nil {
			rejected = fmt.Sprintf("%.200s", "error: "+err.Error())
			fmt.Fprintf(os.Stderr, "%s; keeping the previous keys\n", rejected)
		} else {
			values = received
		}
	}
}

// leave says that a named watcher exits, so that deployments do not wait for it.
func leave(server string) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	isLeaving = true
	if client, err := newClient(); err == nil && name != "" {
		_, _, _ = poll(ctx, client, server)
	}
}

func main() {
	servers := strings.Split(regexp.MustCompile(`,(https?://)`).ReplaceAllString(urls, "\n$1"), "\n")
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	for index := 0; ; index = (index + 1) % len(servers) {
		err := follow(ctx, servers[index])
		if ctx.Err() != nil {
			leave(servers[index])
			return
		}
		fmt.Fprintf(os.Stderr, "%v; retrying\n", err)
		time.Sleep(time.Second)
	}
}
