//! Injects faults between a page and its member, by wrapping the page's `fetch`.

use serde_json::json;

use super::{browser::Browser, page::Page};

const SCRIPT: &str = r"{
    const realFetch = fetch, lost = () => new TypeError('Failed to fetch');
    window.network = { streams: new Set(), expired: new Set(), succeeded: new Set() };

    const tracked = (response, signal) => {
        const reader = response.body.getReader();
        let own;
        const end = error => network.streams.delete(own) && own.error(error);
        signal.addEventListener('abort', () => end(signal.reason));
        return new Response(new ReadableStream({
            start(controller) {
                own = controller;
                own.cut = () => { end(lost()); reader.cancel(); };
                network.streams.add(own);
            },
            async pull() {
                if (network.bytesLeft <= 0) {
                    network.bytesLeft = undefined;
                    return own.cut();
                }
                const { value, done } = await reader.read().catch(() => ({ done: true }));
                if (done) return end(lost());
                own.enqueue(value.subarray(0, network.bytesLeft));
                if (network.bytesLeft !== undefined) network.bytesLeft -= value.length;
            },
        }, { highWaterMark: 0 }), response);
    };

    window.fetch = async (url, options) => {
        if (network.isDown) throw lost();
        const headers = { ...options.headers };
        network.token = headers.Authorization ?? network.token;
        if (network.expired.has(headers.Authorization)) headers.Authorization = 'expired';
        const send = () => realFetch(url, { ...options, headers });
        const fault = ['PUT', 'DELETE'].includes(options.method) && network.writeFault;
        if (fault) network.writeFault = null;
        if (fault === 'Overloaded') {
            const headers = { 'Content-Type': 'text/plain', 'X-Content-Type-Options': 'nosniff' };
            return new Response('etcdserver: too many requests\n', { status: 429, headers });
        }
        const response = await send();
        if (fault === 'Repeated') return send();
        if (fault === 'Disconnected') network.disconnect();
        if (fault) throw lost();
        if (response.ok) network.succeeded.add(url);
        const isStream = response.ok && headers.Accept === 'text/event-stream';
        return isStream ? tracked(response, options.signal) : response;
    };

    network.disconnect = () => {
        network.isDown = true;
        for (const stream of network.streams) stream.cut();
    };
}";

/// What happens to a write.
#[derive(Clone, Copy, Debug)]
pub enum WriteFault {
    /// The member applies the write, and its response is lost.
    ResponseLost,
    /// The response is lost, and the browser or a proxy sends the request again.
    Repeated,
    /// The response is lost, and all requests fail until [`Network::reconnect`].
    Disconnected,
    /// The member rejects the write with 429.
    Overloaded,
}

/// The connections of one page.
pub struct Network<'a>(pub &'a Page<'a>);

impl Network<'_> {
    /// Opens a page whose connections can be controlled.
    pub fn open(url: &str) -> Page<'static> {
        let page = Browser::shared().open("about:blank");
        page.send("Page.addScriptToEvaluateOnNewDocument", json!({ "source": SCRIPT })).unwrap();
        page.go(url);
        page
    }

    /// Breaks the streams, and makes all requests fail.
    pub fn disconnect(&self) {
        self.0.eval("network.disconnect()");
    }

    /// Lets requests through again.
    pub fn reconnect(&self) {
        self.0.eval("network.isDown = false");
    }

    /// Breaks a stream once, after it has delivered this many further bytes.
    pub fn break_stream_after(&self, bytes: usize) {
        self.0.eval(&format!("network.bytesLeft = {bytes}"));
    }

    /// Waits until the page has this many open event streams.
    pub fn wait_for_streams(&self, count: usize) {
        self.0.wait_until(&format!("network.streams.size === {count}"));
    }

    /// Waits until a request for a route has succeeded.
    pub fn wait_for_success(&self, route: &str) {
        self.0.wait_until(&format!("network.succeeded.has('{route}')"));
    }

    /// Applies a fault to the next write.
    pub fn fail_next_write(&self, fault: WriteFault) {
        self.0.eval(&format!("network.writeFault = '{fault:?}'"));
    }

    /// Returns the token that the page has sent last.
    pub fn token(&self) -> String {
        self.0.eval("network.token").as_str().expect("a token").to_owned()
    }

    /// Makes the member reject that token from now on. As at its expiry, open streams continue.
    pub fn expire_token(&self) {
        self.0.eval(&format!("void network.expired.add('{}')", self.token()));
    }
}
