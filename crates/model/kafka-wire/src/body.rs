//! Whole requests and responses of any API: from a frame to a body and back.

use bytes::Bytes;

use crate::api::*;
use crate::field::Field;
use crate::header::decode_response;
use crate::reader::Reader;
use crate::{ApiKey, DecodeError, Frame, KafkaError, RequestHeader};

/// The client's side of an API, for tests and fuzz targets.
pub trait ApiRequest: Into<Request> {
    /// The API of the request.
    const API: ApiKey;

    /// The body of the response.
    type Response: Into<Response>;

    /// The frame of this request, including its length. `version` is not checked.
    fn encode(&self, version: i16, correlation_id: i32, client_id: Option<&str>) -> Frame;

    /// The correlation id and the body of a response. `frame` excludes the length.
    ///
    /// # Errors
    /// The frame is not a response of this API and version.
    fn decode_response(version: i16, frame: Bytes) -> Result<(i32, Self::Response), DecodeError>;
}

macro_rules! bodies {
    ($($api:ident($request:ident, $response:ident),)+) => {
        /// The body of a request.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Request {
            $(#[doc = concat!("The ", stringify!($api), " API.")] $api($request),)+
        }

        impl Request {
            /// Decodes a request. `frame` excludes the length.
            ///
            /// - Fields that the version lacks have their default values.
            /// - Unknown tagged fields and bytes after the body are ignored, as in Kafka.
            /// - `Bytes` fields are slices of `frame`, and keep all of it in memory.
            ///
            /// # Errors
            /// The frame is not a request of a supported API and version.
            pub fn decode(frame: Bytes) -> Result<(RequestHeader, Self), DecodeError> {
                Self::decode_prefix(frame).map(|(header, body, _)| (header, body))
            }

            /// Like [`Self::decode`], but also returns the number of bytes after the request.
            ///
            /// # Errors
            /// As [`Self::decode`].
            pub fn decode_prefix(frame: Bytes) -> Result<(RequestHeader, Self, usize), DecodeError> {
                let mut reader = Reader::new(frame);
                let header = RequestHeader::read(&mut reader)?;
                let body = match header.api {
                    $(ApiKey::$api => Self::$api(Field::read(&mut reader)?),)+
                };
                Ok((header, body, reader.remaining()))
            }

            /// The frame of this request, including its length.
            ///
            /// # Panics
            /// If `header` belongs to another API.
            pub fn encode(&self, header: &RequestHeader) -> Frame {
                match self {$(
                    Self::$api(body) => {
                        assert_eq!(header.api, ApiKey::$api, "the header is of another API");
                        header.encode_request(body)
                    }
                )+}
            }
        }

        /// The body of a response.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Response {
            $(#[doc = concat!("The ", stringify!($api), " API.")] $api($response),)+
        }

        impl Response {
            /// The frame that responds to the request with `header`, including its length.
            ///
            /// Fields that the request's version lacks are omitted.
            ///
            /// # Panics
            /// If `header` belongs to another API, or the frame has 2 GiB or more.
            pub fn encode(&self, header: &RequestHeader) -> Frame {
                match self {$(
                    Self::$api(body) => {
                        assert_eq!(header.api, ApiKey::$api, "the header is of another API");
                        header.encode_response(body)
                    }
                )+}
            }

            /// The correlation id and the body of a response. `frame` excludes the length.
            ///
            /// # Errors
            /// The frame is not a response of this API and version.
            pub fn decode(
                api: ApiKey,
                version: i16,
                frame: Bytes,
            ) -> Result<(i32, Self), DecodeError> {
                match api {$(
                    ApiKey::$api => decode_response(api, version, frame)
                        .map(|(id, body)| (id, Self::$api(body))),
                )+}
            }
        }

        $(
            impl From<$request> for Request {
                fn from(body: $request) -> Self {
                    Self::$api(body)
                }
            }

            impl From<$response> for Response {
                fn from(body: $response) -> Self {
                    Self::$api(body)
                }
            }

            impl ApiRequest for $request {
                const API: ApiKey = ApiKey::$api;

                type Response = $response;

                fn encode(
                    &self,
                    version: i16,
                    correlation_id: i32,
                    client_id: Option<&str>,
                ) -> Frame {
                    let client_id = client_id.map(str::to_owned);
                    RequestHeader { api: Self::API, version, correlation_id, client_id }
                        .encode_request(self)
                }

                fn decode_response(
                    version: i16,
                    frame: Bytes,
                ) -> Result<(i32, $response), DecodeError> {
                    decode_response(Self::API, version, frame)
                }
            }
        )+
    };
}

bodies! {
    Produce(ProduceRequest, ProduceResponse),
    Fetch(FetchRequest, FetchResponse),
    ListOffsets(ListOffsetsRequest, ListOffsetsResponse),
    Metadata(MetadataRequest, MetadataResponse),
    OffsetCommit(OffsetCommitRequest, OffsetCommitResponse),
    OffsetFetch(OffsetFetchRequest, OffsetFetchResponse),
    FindCoordinator(FindCoordinatorRequest, FindCoordinatorResponse),
    JoinGroup(JoinGroupRequest, JoinGroupResponse),
    Heartbeat(HeartbeatRequest, HeartbeatResponse),
    LeaveGroup(LeaveGroupRequest, LeaveGroupResponse),
    SyncGroup(SyncGroupRequest, SyncGroupResponse),
    DescribeGroups(DescribeGroupsRequest, DescribeGroupsResponse),
    ListGroups(ListGroupsRequest, ListGroupsResponse),
    SaslHandshake(SaslHandshakeRequest, SaslHandshakeResponse),
    SaslAuthenticate(SaslAuthenticateRequest, SaslAuthenticateResponse),
    ApiVersions(ApiVersionsRequest, ApiVersionsResponse),
    CreateTopics(CreateTopicsRequest, CreateTopicsResponse),
    DeleteTopics(DeleteTopicsRequest, DeleteTopicsResponse),
    DeleteRecords(DeleteRecordsRequest, DeleteRecordsResponse),
    InitProducerId(InitProducerIdRequest, InitProducerIdResponse),
    OffsetForLeaderEpoch(OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse),
    DescribeConfigs(DescribeConfigsRequest, DescribeConfigsResponse),
    AlterConfigs(AlterConfigsRequest, AlterConfigsResponse),
    DescribeLogDirs(DescribeLogDirsRequest, DescribeLogDirsResponse),
    CreatePartitions(CreatePartitionsRequest, CreatePartitionsResponse),
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse),
    DeleteGroups(DeleteGroupsRequest, DeleteGroupsResponse),
    OffsetDelete(OffsetDeleteRequest, OffsetDeleteResponse),
    DescribeAcls(DescribeAclsRequest, DescribeAclsResponse),
    ElectLeaders(ElectLeadersRequest, ElectLeadersResponse),
    ListPartitionReassignments(ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse),
    DescribeCluster(DescribeClusterRequest, DescribeClusterResponse),
    UnregisterBroker(UnregisterBrokerRequest, UnregisterBrokerResponse),
    AddPartitionsToTxn(AddPartitionsToTxnRequest, AddPartitionsToTxnResponse),
    AddOffsetsToTxn(AddOffsetsToTxnRequest, AddOffsetsToTxnResponse),
    EndTxn(EndTxnRequest, EndTxnResponse),
    TxnOffsetCommit(TxnOffsetCommitRequest, TxnOffsetCommitResponse),
    DescribeProducers(DescribeProducersRequest, DescribeProducersResponse),
    DescribeTransactions(DescribeTransactionsRequest, DescribeTransactionsResponse),
    ListTransactions(ListTransactionsRequest, ListTransactionsResponse),
    ConsumerGroupHeartbeat(ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse),
    ConsumerGroupDescribe(ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse),
}

impl DecodeError {
    /// The response to send instead of closing the connection, if the protocol defines one.
    ///
    /// A client starts with the newest version of ApiVersions that it knows. If that version is not
    /// supported, the client expects the supported range in a version 0 response (KIP-511).
    pub fn response(&self) -> Option<Frame> {
        let &Self::UnsupportedVersion { api: api @ ApiKey::ApiVersions, correlation_id, .. } = self
        else {
            return None;
        };

        let response = ApiVersionsResponse {
            error_code: KafkaError::UnsupportedVersion,
            api_keys: vec![api.into()],
            ..Default::default()
        };
        let header = RequestHeader { api, version: 0, correlation_id, client_id: None };
        Some(Response::from(response).encode(&header))
    }
}
