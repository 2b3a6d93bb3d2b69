"""`MessageType`, which ties the name of a message type to the class of its payload."""

from typing import Any

from queues.core.exceptions import InvalidDeclaration
from queues.core.registry import registry


class MessageType[Payload = Any]:
    """Declares the class of a message type's payload, for its senders and its handler. Needs the extra `pydantic`.

    Args:
        name: The type's name, which other senders can use with plain JSON.
        payload_class: A dataclass or a Pydantic model.

    Raises:
        InvalidDeclaration: Pydantic is missing or cannot adapt the class, or the name already has another class.
        InvalidSetting: The name is invalid.

    Example:
        BUILD = MessageType("exports.Build", Export)
        send(BUILD, Export(job_id=42))
    """

    def __init__(self, name: str, payload_class: type[Payload]) -> None:
        try:
            from queues.core.declarations import Adapter
        except ImportError as error:
            remedy = "Install Deadletters with the extra `pydantic`, or run `pip install 'pydantic>=2.14'`."
            raise InvalidDeclaration(f"The declaration of {name} needs Pydantic. {remedy}") from error
        self.name = name
        self.payload_class = payload_class
        self.adapter = Adapter(name, payload_class)
        registry.add_adapter(name, self.adapter)

    def __repr__(self) -> str:
        return f"MessageType({self.name!r}, {self.adapter.class_name})"


def get_type_name(message_type: str | MessageType[Any]) -> str:
    return message_type.name if isinstance(message_type, MessageType) else message_type
