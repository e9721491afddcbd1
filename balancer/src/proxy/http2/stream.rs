//! Serves an HTTP/2 request through the HTTP/1 code path.
//!
//! An ordinary exchange handles the request, so the same rules apply. It is connected to hyper
//! through in-memory HTTP/1 bytes: [`Upload`] encodes the request body and [`Download`] decodes the
//! response. A failure on either side aborts the stream.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use http::HeaderMap;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming};
use tokio::io::{AsyncRead, AsyncReadExt, DuplexStream, ReadBuf};

use super::heads;
use super::session::{Busy, Delivery, ExpectedBody, Session};
use crate::http1::{self, Keep};
use crate::proxy::access_log::LogContext;
use crate::proxy::buffer::Buffer;
use crate::proxy::exchange::Exchange;
use crate::proxy::recipient::Recipient;
use crate::proxy::request::ClientRequest;

/// Bytes of a response that are buffered for the client before backpressure reaches the endpoint.
const WAITING_MAX: usize = 16 * 1024;

/// Bytes read from the pipe at a time.
const PIECE: usize = 16 * 1024;

/// Creates the in-memory pipe between an exchange and hyper.
pub(super) fn pipe() -> (DuplexStream, DuplexStream) {
    tokio::io::duplex(WAITING_MAX)
}

/// The exchange's end of the pipe. Nothing is written to it, so a completed read means a disconnect.
impl Recipient for DuplexStream {
    fn poll_peek(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut byte = [0];
        ready!(Pin::new(self).poll_read(cx, &mut ReadBuf::new(&mut byte)))?;
        Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
    }
}

/// Forwards a request and writes its response into `pipe`.
pub(super) async fn exchange(
    session: Rc<Session>,
    mut client_request: ClientRequest,
    mut buffer: Buffer,
    notes: LogContext,
    upload: Upload,
    pipe: DuplexStream,
) {
    let _busy = Busy::new(&session);
    let mut exchange = Exchange {
        worker: &session.worker,
        timers: &session.worker.sweep.timers(),
        from_client: upload,
        to_client: pipe,
        notes: &notes,
        properties: &client_request.properties,
        payload: &mut client_request.payload,
        buffer: &mut buffer,
    };
    // The connection disposition is irrelevant here: the response's framing shows whether it is complete.
    exchange.run().await;
}

/// A request body, encoded as HTTP/1.
pub(super) struct Upload {
    body: Incoming,
    in_chunks: bool,
    /// Encoded data that has not been read yet.
    pieces: VecDeque<Bytes>,
    is_over: bool,
    /// Held until the whole body has arrived.
    expected: Option<ExpectedBody>,
}

impl Upload {
    /// `in_chunks` selects chunked encoding, for a body without a declared length.
    pub(super) fn new(body: Incoming, in_chunks: bool, expected: Option<ExpectedBody>) -> Self {
        Self {
            expected,
            is_over: body.is_end_stream(),
            body,
            in_chunks,
            pieces: VecDeque::new(),
        }
    }

    fn push(&mut self, data: Bytes) {
        // An empty chunk would terminate the body.
        if self.in_chunks && !data.is_empty() {
            self.pieces
                .push_back(format!("{:x}\r\n", data.len()).into());
            self.pieces.push_back(data);
            self.pieces.push_back(Bytes::from_static(b"\r\n"));
        } else {
            self.pieces.push_back(data);
        }
        if self.body.is_end_stream() {
            self.end();
        }
    }

    fn end(&mut self) {
        self.end_with(&HeaderMap::new());
    }

    /// Ends the body. Trailers are dropped unless it is chunked.
    fn end_with(&mut self, trailers: &HeaderMap) {
        self.is_over = true;
        self.expected.take();
        if self.in_chunks {
            let mut end = b"0\r\n".to_vec();
            heads::write_fields(&mut end, trailers.iter());
            end.extend_from_slice(b"\r\n");
            self.pieces.push_back(end.into());
        }
    }

    fn copy_to(&mut self, out: &mut ReadBuf<'_>) {
        while let (Some(piece), 1..) = (self.pieces.front_mut(), out.remaining()) {
            let length = piece.len().min(out.remaining());
            out.put_slice(&piece.split_to(length));
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
    }
}

impl AsyncRead for Upload {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = out.filled().len();
        loop {
            self.copy_to(out);
            if out.filled().len() > before || self.is_over {
                return Poll::Ready(Ok(()));
            }
            match ready!(pin!(self.body.frame()).poll(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.push(data),
                    Err(frame) => {
                        let trailers = frame.into_trailers();
                        self.end_with(&trailers.unwrap_or_default());
                    }
                },
                None if self.body.is_end_stream() => self.end(),
                // The client cancelled the stream without signalling an error.
                None => return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
                Some(Err(error)) => return Poll::Ready(Err(io::Error::other(error))),
            }
        }
    }
}

/// A response body, decoded from HTTP/1.
pub(super) struct Download {
    pipe: DuplexStream,
    buffer: BytesMut,
    body: http1::Body,
    /// Trailers that have not been handed to hyper yet.
    trailers: Option<HeaderMap>,
    delivery: Delivery,
}

impl Download {
    /// Waits for the response head and parses it.
    pub(super) async fn receive(
        mut pipe: DuplexStream,
        is_to_head: bool,
        delivery: Delivery,
    ) -> io::Result<http::Response<Self>> {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(PIECE);
            if pipe.read_buf(&mut buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some((response, body)) = take_head(&mut buffer, is_to_head)? {
                return Ok(response.map(|()| Self::new(pipe, buffer, body, delivery)));
            }
        }
    }

    /// Parses a complete response from `bytes`.
    pub(super) fn of(
        bytes: &[u8],
        is_to_head: bool,
        delivery: Delivery,
    ) -> io::Result<http::Response<Self>> {
        let mut buffer = BytesMut::from(bytes);
        let head = take_head(&mut buffer, is_to_head)?;
        let (response, body) = head.ok_or(io::ErrorKind::UnexpectedEof)?;
        let (_, ended) = pipe();
        Ok(response.map(|()| Self::new(ended, buffer, body, delivery)))
    }

    fn new(
        pipe: DuplexStream,
        buffer: BytesMut,
        body: http1::Body,
        mut delivery: Delivery,
    ) -> Self {
        delivery.is_whole = body.is_done();
        Self {
            pipe,
            buffer,
            body,
            trailers: None,
            delivery,
        }
    }

    /// Extracts the body data from the buffer.
    fn take(&mut self) -> io::Result<Bytes> {
        let taken = self
            .body
            .take(&mut self.buffer, Keep::Data)
            .map_err(io::Error::other)?;
        // A short piece is copied, or each one that waits to be sent would keep a whole buffer.
        let data = if taken.kept < PIECE / 2 {
            let data = Bytes::copy_from_slice(&self.buffer[..taken.kept]);
            self.delivery.queue(data, taken.kept)?
        } else {
            let data = self.buffer.split_to(taken.kept).freeze();
            self.delivery.queue(data, PIECE)?
        };
        self.buffer.clear();
        self.delivery.moved();
        let trailers = self.body.trailers();
        self.trailers = trailers.map(|lines| heads::read_trailers(&lines));
        self.delivery.is_whole = self.body.is_done() && self.trailers.is_none();
        Ok(data)
    }
}

/// Consumes the response head at the front of `buffer` and returns it with its body parser. `None`
/// if it is incomplete.
fn take_head(
    buffer: &mut BytesMut,
    is_to_head: bool,
) -> io::Result<Option<(http::Response<()>, http1::Body)>> {
    while let Some(head) = heads::read_response(buffer, is_to_head).map_err(io::Error::other)? {
        buffer.advance(head.end);
        // Interim responses are skipped, because hyper cannot forward them.
        if !head.response.status().is_informational() {
            return Ok(Some((head.response, http1::Body::new(head.framing))));
        }
    }
    Ok(None)
}

impl Body for Download {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        loop {
            if !self.buffer.is_empty() {
                let data = self.take()?;
                if !data.is_empty() {
                    self.delivery.set_backlog(WAITING_MAX)?;
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
            }
            if let Some(trailers) = self.trailers.take() {
                self.delivery.is_whole = true;
                return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
            }
            if self.is_end_stream() {
                return Poll::Ready(None);
            }
            self.delivery.set_backlog(0)?;
            let Self { pipe, buffer, .. } = &mut *self;
            buffer.reserve(PIECE);
            if ready!(pin!(pipe.read_buf(buffer)).poll(cx))? == 0 {
                return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.delivery.is_whole
    }
}
